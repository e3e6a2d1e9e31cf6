"""Databases keep working inside a synced directory. `tests/run config-flow` has the programs that watch one."""

import sqlite3
from contextlib import closing

from support import ProgramTest

UPDATES = 20


class InsideSyncedDirectory(ProgramTest):
    def test_redis_and_sqlite(self):
        # Redis works in a folder that `sync` finds, and SQLite in one that it creates.
        cache = self.work / "app/cache"
        cache.mkdir(parents=True)
        (cache / "redis.conf").write_text(f"dir {cache}\nappendonly yes\n")
        self.balsa("apply", "app/", "app/")
        redis = self.start_redis(str(cache / "redis.conf"))

        self.balsa("put", "app/db/settings", "0")
        self.balsa("sync", "app/", "app/", "--once")
        with closing(sqlite3.connect(self.work / "app/db/data.sqlite", isolation_level=None)) as database:
            database.execute("create table rounds (number)")

            for number in range(UPDATES):
                self.balsa("put", f"app/{['cache/extra', 'db/settings', 'motd'][number % 3]}", str(number))
                self.balsa("sync", "app/", "app/", "--once")
                self.assertEqual([redis("set", f"key-{number}", "1"), redis("save")], ["OK", "OK"])
                database.execute("insert into rounds values (?)", (number,))

        redis("shutdown", "nosave")
        self.assertEqual(self.start_redis(str(cache / "redis.conf"))("dbsize"), str(UPDATES))
        with closing(sqlite3.connect(self.work / "app/db/data.sqlite")) as database:
            self.assertEqual(database.execute("select count(*) from rounds").fetchone(), (UPDATES,))
