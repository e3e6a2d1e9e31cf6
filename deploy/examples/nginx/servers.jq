# One line for each instance. A value that is no address must not become configuration.
"# Written by balsa sync.",
(.[] | strings | select(test("\\A[0-9.]+:[0-9]+\\z")) | "server \(.) max_fails=0;")
