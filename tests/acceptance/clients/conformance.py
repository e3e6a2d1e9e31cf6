"""Drives the Rust, Python and TypeScript clients through the same scenarios, at the same time and on one cluster."""

import argparse
import asyncio
import bisect
import itertools
import os
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from hosts import real_hosts
from lab import Driver, Failed, Lab, eventually
from local_cluster import node_binary
from pool import a_worker_pool

HERE = Path(__file__).parent
DRIVERS = {
    "python": [sys.executable, HERE / "driver.py"],
    "asyncio": [sys.executable, HERE / "driver.py", "--asyncio"],
    "typescript": ["node", os.environ["TYPESCRIPT_DRIVER"]],
    "rust": [os.environ["RUST_DRIVER"], "client-driver"],
}


def each(drivers, check):
    return asyncio.gather(*map(check, drivers))


def same(found, expected, driver):
    assert found == expected, f"{driver.name}: {str(found)[:300]} instead of {str(expected)[:300]}"


async def mirrors_show(drivers, expected):
    async def shows(driver):
        return (await driver("mirrored"))["values"] == expected

    await each(drivers, lambda driver: eventually(f"the mirror of {driver.name} to show {expected}", lambda: shows(driver)))


async def write_mirrored(lab, drivers, values, deleted=()):
    """Changes the keys that each driver mirrors, at one revision."""
    puts = [{"put": {"key": f"{driver.prefix}config/{key}", "value": value}} for driver in drivers for key, value in values.items()]
    deletes = [{"delete": {"key": f"{driver.prefix}config/{key}"}} for driver in drivers for key in deleted]
    return (await lab.admin("POST", "/v1/txn", json={"then": puts + deletes})).json()["revision"]


async def keys_and_transactions(lab, drivers, _):
    async def check(driver):
        for key in ["a b+c%2F?#é😀", "x/../y", "/z/"]:
            value = {"text": "line\n\u2028é", "list": [1.5, None, True]}
            revision = await driver("put", key, value=value, if_revision=0)
            same(await driver("get", key), value, driver)
            same(await driver.fails("put", key, value=1, if_revision=revision + 1), ("not_applied", "precondition_failed"), driver)
            same([await driver("swap", key, revision=revision, value=2) for _ in range(2)], [True, False], driver)
            same(await driver("range", key), [[driver.prefix + key, 2]], driver)
            same([await driver("delete", key), await driver("delete", key), await driver("get", key)], [True, False, None], driver)
        many = [[f"{driver.prefix}many/{number:04}", number] for number in range(2_100)]
        await lab.admin("POST", "/v1/bulk", json={"changes": [{"key": key, "revision": 0, "value": value} for key, value in many]})
        same(await driver("range", "many/"), many, driver)
        same(await driver.under("other/").fails("put", "a", value=1), ("not_applied", "forbidden"), driver)

    await each(drivers, check)


async def leader_kills_and_lost_responses(lab, drivers, quick):
    """Counts with compare-and-swap, while mirrors and watches follow other keys."""
    total, kills = (240, 3) if quick else (2_000, 10)
    await each(drivers, lambda driver: driver("mirror", "config/"))
    await each(drivers, lambda driver: driver("watch", "config/"))
    history, changes, lab.loss = [(0, {})], [], 0.01
    counting = each(drivers, lambda driver: driver("count", "counter", workers=16, total=total))

    async def write():
        for turn in itertools.takewhile(lambda _: not counting.done(), itertools.count()):
            # Large values make a revision span several chunks.
            values = {"a": turn, f"m{turn}": "x" * 40_000 * (turn % 10 == 0), "z": turn}
            revision = await write_mirrored(lab, drivers, values, [f"m{turn - 1}"] if turn else [])
            history.append((revision, values))
            changes.extend(sorted([revision, key, value] for key, value in [*values.items(), *[(f"m{turn - 1}", None)] * (turn > 0)]))
            await asyncio.sleep(0.05)

    await asyncio.gather(counting, write(), kill_while_counting(lab, drivers, "counter", total, kills))
    lab.loss = 0
    assert lab.dropped > 0
    await mirrors_show(drivers, history[-1][1])

    async def check(driver):
        same(await driver("get", "counter"), total, driver)
        states = (await driver("mirrored"))["states"]
        for revision, values in states:
            same(values, history[bisect.bisect(history, revision, key=lambda entry: entry[0]) - 1][1], driver)

        async def has_all():
            return len((await driver("watched"))["changes"]) >= len(changes)

        await eventually("the watch", has_all)
        expected = [[revision, f"{driver.prefix}config/{key}", value] for revision, key, value in changes]
        same((await driver("watched"))["changes"], expected, driver)
        return len(states)

    states = sum(await each(drivers, check))
    await write_mirrored(lab, drivers, {"a": 0, "z": 0}, [f"m{len(history) - 2}"])
    return f"{total} increments each, {kills} leader kills, {lab.dropped} lost responses, {states} mirrored states"


async def kill_while_counting(lab, drivers, key, total, kills):
    for kill in range(1, kills + 1):
        async def is_due(kill=kill):
            counts = [(await lab.admin("GET", f"/v1/kv/{driver.prefix}{key}")).json().get("value", 0) for driver in drivers]
            return max(counts) >= kill * total / (kills + 2)

        await eventually("the counters to advance", is_due, 300)
        await lab.kill_leader()


async def atomic_increments(lab, drivers, quick):
    total, kills = (400, 1) if quick else (10_000, 10)

    async def count(driver):
        results = await driver("increment", "tickets", workers=16, total=total)
        same(sorted(itertools.chain(*results)), list(range(1, total + 1)), driver)
        same(await driver("get", "tickets"), total, driver)

    lab.loss = 0.01
    await asyncio.gather(each(drivers, count), kill_while_counting(lab, drivers, "tickets", total, kills))
    lab.loss = 0
    return f"{total} distinct results each, {kills} leader kills"


async def expiring_counters(lab, drivers, _):
    async def count(driver):
        async def starts_a_window():
            return await driver("increment_with_ttl", "window", ttl=1) == 1

        # The increments never pause for a whole TTL, so a window ends only if they do not extend it.
        for _ in range(3):
            await eventually("the counter to start again", starts_a_window)

    await each(drivers, count)


async def a_paused_node(lab, drivers, _):
    """A call leaves the node long before the timeout of its attempt, which is a third of the drivers' 20 s."""
    await each(drivers, lambda driver: driver("lock", "held", ttl=8))
    for slot in [0, 1, 2, 0, 1, 2]:
        await each(drivers, lambda driver: driver("get", "paused"))
        with lab.paused(slot):
            async with asyncio.timeout(6):
                await each(drivers, lambda driver, slot=slot: driver("put", "paused", value=slot, fence=driver.prefix + "held"))
        await lab.wait_until_ready()
    await each(drivers, lambda driver: driver("unlock", "held"))


async def outcomes(lab, drivers, _):
    await each(drivers, lambda driver: driver("put", "outcome", value=1, impatient=True))
    lab.loss = 1
    failures = await each(drivers, lambda driver: driver.fails("put", "outcome", value=2, impatient=True))
    lab.loss = 0
    for driver, (outcome, _) in zip(drivers, failures, strict=True):
        item = (await lab.admin("GET", f"/v1/kv/{driver.prefix}outcome")).json()
        assert (outcome, item["version"]) in [("unknown", 2), ("unknown", 1), ("not_applied", 1)], (driver.name, outcome, item)
    assert any(outcome == "unknown" for outcome, _ in failures)
    with lab.cut_off():
        await each(drivers, lambda driver: driver.fails("get", "outcome", impatient=True))  # finds the closed connections
        for driver, (outcome, _) in zip(drivers, await each(drivers, lambda driver: driver.fails("put", "never", value=1, impatient=True)), strict=True):
            same(outcome, "not_applied", driver)


async def an_outage_with_compaction(lab, drivers, _):
    """A holder learns of its loss before the next one starts, and a mirror keeps its state and then catches up."""
    await mirrors_show(drivers, {"a": 0, "z": 0})
    await each(drivers, lambda driver: driver("lock", "cut", ttl=3))
    await each(drivers, lambda driver: driver("register", "registered", value=1, ttl=3))
    leaders = [driver for driver in drivers if driver.name != "rust"]
    await each(leaders, lambda driver: driver("lead", "led", ttl=2))
    await each(leaders, lambda driver: eventually("a first term", lambda: driver("get", "led-terms")))

    async def take_over(driver):
        lost = asyncio.create_task(driver("lost", "cut"))
        await lab.admin("POST", f"/v1/locks/{driver.prefix}cut", json={"ttl": "1m", "wait": "30s"}, timeout=40)
        taken_at = time.time()
        assert await lost <= taken_at, f"{driver.name} has reported the loss after the next holder started"

    with lab.cut_off():
        started = time.monotonic()
        await each(drivers, take_over)
        await write_mirrored(lab, drivers, {"b": 1}, ["a"])
        await lab.admin("POST", "/v1/compact", json={"revision": await write_mirrored(lab, drivers, {"z": 1})})
        for driver in drivers:
            elapsed, mirrored = time.monotonic() - started, await driver("mirrored")
            assert mirrored["values"] == {"a": 0, "z": 0} and mirrored["staleness"] >= elapsed, driver.name
    await mirrors_show(drivers, {"b": 1, "z": 1})

    async def check(driver):
        same(await driver.fails("put", "fenced", value=1, fence=driver.prefix + "cut"), ("not_applied", "lock_lost"), driver)
        same(await driver("get", "fenced"), None, driver)

        async def watch_error():
            return (await driver("watched"))["error"]

        async def leads_again():
            return await driver("get", "led-terms") > 1

        same(await eventually("the watch to fail", watch_error), "compacted", driver)
        if driver.name != "rust":  # its caller grants a new lease
            await eventually("the key to be registered again", lambda: driver("get", "registered"))
            await eventually("a second term", leads_again)

    await each(drivers, check)


async def a_paused_client(lab, drivers, _):
    """Heartbeats that waited in a socket's buffer do not make a mirror seem current."""
    for driver in drivers:
        driver.process.send_signal(signal.SIGSTOP)
    await asyncio.sleep(6)  # a node sends a heartbeat every 5 s
    with lab.cut_off():
        cut_at = time.monotonic()
        await asyncio.sleep(1)  # the buffered heartbeat grows old
        for driver in drivers:
            driver.process.send_signal(signal.SIGCONT)
        while (elapsed := time.monotonic() - cut_at) < 2:
            for driver in drivers:
                assert (await driver("mirrored"))["staleness"] >= elapsed, driver.name

    async def is_confirmed(driver):
        return (await driver("mirrored"))["staleness"] < 6

    await each(drivers, lambda driver: eventually(f"a confirmation for {driver.name}", lambda: is_confirmed(driver)))


async def fair_elections_and_forced_locks(lab, drivers, _):
    name, shared = "app/leader", [driver.under("app/") for driver in drivers]
    token = (await lab.admin("POST", f"/v1/locks/{name}", json={"ttl": "5m"})).json()["token"]
    for failure in await each(shared, lambda driver: driver.fails("lock", "leader", ttl=10, wait=0.2)):
        assert failure == ("not_applied", "lock_busy"), failure
    campaigns = []
    for driver in shared:
        campaigns.append(asyncio.create_task(driver("lock", "leader", ttl=10, value=driver.name)))

        async def is_queued():
            return (await lab.admin("GET", f"/v1/locks/{name}")).json()["waiting"] == len(campaigns)

        await eventually("the candidate to join the queue", is_queued)
    await lab.kill_leader()
    former = None
    for driver, campaign in zip(shared, campaigns, strict=True):
        await lab.admin("DELETE", f"/v1/locks/{name}?token={token}")
        previous, token = token, await campaign
        assert token > previous
        same(await driver("get", "leader"), driver.name, driver)
        await driver("put", "work", value=driver.name, fence=name)
        if former:
            same(await former.fails("put", "work", value=0, fence=name), ("not_applied", "lock_lost"), former)
        former = driver
    await former("unlock", "leader")
    same([await former("get", "leader"), await former("get", "work")], [None, former.name], former)


async def a_token_file_that_changes(lab, drivers, _):
    await lab.rotate_token()
    await each(drivers, lambda driver: driver("put", "rotated", value=1))
    await write_mirrored(lab, drivers, {"b": 2})
    await mirrors_show(drivers, {"b": 2, "z": 1})


async def a_recreated_cluster(lab, drivers, _):
    """An empty cluster at the same addresses, with the same key, role and certificates, changes no mirror and gets no write."""
    (lab.work / "backup").write_bytes((await lab.admin("GET", "/v1/backup")).content)
    await write_mirrored(lab, drivers, {"later": 1}, ["b"])
    await each(drivers, lambda driver: driver("put", "later", value=1))
    await mirrors_show(drivers, {"later": 1, "z": 1})
    token = (lab.work / "app.token").read_text()
    await lab.recreate()

    async def check(driver):
        async def has_noticed():
            return "does not continue" in ((await driver("mirrored"))["error"] or "")

        for call in [{"op": "put", "value": 1}, {"op": "get"}, {"op": "lock", "ttl": 10}]:
            same(await driver.fails(key="later", **call), ("not_applied", "wrong_cluster"), driver)
        await eventually(f"the mirror of {driver.name} to report the new cluster", has_noticed)
        same((await driver("mirrored"))["values"], {"later": 1, "z": 1}, driver)

    await each(drivers, check)
    same((await lab.admin("GET", "/v1/kv?prefix=app/")).json()["items"], [], drivers[0])
    (lab.work / "app.token").write_text(token)


async def a_restore(lab, drivers, _):
    lab.stop()
    addresses = ["--advertise", f"127.0.0.1:{lab.proxies[0]}", "--peer-advertise", f"127.0.0.1:{lab.peer_ports[0]}"]
    lab.run(node_binary(), "restore", "backup", "--data", "restored", "--yes", *addresses)
    lab.start_node(0, "--data", "restored")
    await lab.wait_until_ready()
    await mirrors_show(drivers, {"b": 2, "z": 1})
    await each(drivers, lambda driver: driver("put", "later", value=2, if_revision=0))
    await write_mirrored(lab, drivers, {"b": 3})
    await mirrors_show(drivers, {"b": 3, "z": 1})

    async def campaigns_again(driver):
        await driver("delete", "led-terms")
        holder = (await lab.admin("GET", f"/v1/locks/{driver.prefix}led")).json()["holder"]
        if holder:
            await lab.admin("DELETE", f"/v1/locks/{driver.prefix}led?token={holder['token']}")
        await eventually("a term in the restored cluster", lambda: driver("get", "led-terms"))

    await each([driver for driver in drivers if driver.name != "rust"], campaigns_again)


async def endpoints_of_two_clusters(lab, drivers, _):
    """A client stays with its cluster, and a new one refuses to choose."""
    lab.start_node(1, "--data", "second", "--initial-peers", f"1=127.0.0.1:{lab.peer_ports[1]}")
    await lab.wait_until_ready()

    async def check(driver):
        new = Driver(driver.name, driver.command)
        await new.start(lab.variables(lab.proxies))
        try:
            await new("put", "later", value=3)
        except Failed as failure:
            assert failure.outcome == "not_applied" and "different clusters" in str(failure), failure
        else:
            raise AssertionError(f"{driver.name} has chosen a cluster")
        finally:
            new.process.stdin.close()
            await new.process.wait()
        same(await driver("get", "later"), 2, driver)

    await each(drivers, check)
    with lab.paused(0):
        for driver, (outcome, _) in zip(drivers, await each(drivers, lambda driver: driver.fails("get", "later", impatient=True)), strict=True):
            same(outcome, "not_applied", driver)

    # A call outlasts a short outage of the client's own cluster.
    lab.kill(0)
    writing = each(drivers, lambda driver: driver("put", "later", value=4))
    lab.start_node(0, "--data", "restored")
    await writing
    lab.kill(1)


async def run(quick, names):
    scenarios = [keys_and_transactions, leader_kills_and_lost_responses, a_paused_node, outcomes, an_outage_with_compaction]
    scenarios += [atomic_increments, expiring_counters]
    scenarios += [a_paused_client, fair_elections_and_forced_locks, a_token_file_that_changes, real_hosts, a_worker_pool]
    scenarios += [a_recreated_cluster, a_restore, endpoints_of_two_clusters]
    drivers, figures = [Driver(name, DRIVERS[name]) for name in names], []
    with tempfile.TemporaryDirectory() as work:
        lab = Lab(work)
        try:
            await lab.start()
            await each(drivers, lambda driver: driver.start(lab.variables(lab.proxies)))
            for scenario in scenarios:
                started = time.monotonic()
                result = await scenario(lab, drivers, quick)
                print(f"{scenario.__name__.replace('_', ' ')}: {result or 'ok'} ({time.monotonic() - started:.0f} s)", flush=True)
                figures += [result] if result else []
            for driver in drivers:
                driver.process.stdin.close()
            same(await asyncio.wait_for(each(drivers, lambda driver: driver.process.wait()), 30), [0] * len(drivers), drivers[0])
        finally:
            lab.stop()
            for driver in drivers:
                if hasattr(driver, "process") and driver.process.returncode is None:
                    driver.process.kill()
    return f"{len(drivers)} clients, {len(scenarios)} scenarios; " + "; ".join(figures)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="tests/run clients", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer increments and leader kills")
    parser.add_argument("--only", action="append", choices=DRIVERS, help="test only this client")
    options = parser.parse_args()
    try:
        print("clients: PASS", asyncio.run(run(options.quick, options.only or list(DRIVERS))))
    except Exception as error:
        traceback.print_exc()
        sys.exit(f"clients: FAIL {error!r}")
