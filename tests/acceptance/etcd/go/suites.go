// Package suites keeps in go.mod what etcd's own tests need, which etcd-suites compiles from here.
package suites

import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/e2e"
)
