"""The manual's commands give a store that works from the host, and that keeps its data."""

import re

from support import IMAGE, ShellTest, documented

PAGE = "docs/operating/docker.md"
COMPOSE = "docker compose -f deploy/compose.yaml"


class Run(ShellTest):
    def setUp(self):
        # The tests use the manual's names, and delete them afterwards.
        existing = self.sh("docker volume ls -q --filter name=^balsa; docker ps -a --filter 'name=^balsa$' --format '{{.Names}}'")
        self.assertEqual(existing, "", "this engine has Balsa's data already; use another engine")

    def check_from_host(self, port):
        self.eventually(f"curl -f localhost:{port}/readyz")
        responses = self.sh(documented("README.md", "/clear").replace(":3000", f":{port}"))
        self.assertRegex(responses, r'(?s)"revision".*"value":"exampleValue".*"deleted":true.*"deleted":0')
        self.assertIn("<title>", self.sh(f"curl -f localhost:{port}/ui/"))
        self.sh(f"curl -f -X DELETE -H 'Origin: http://localhost:{port}' localhost:{port}/v1/kv/from-the-console")
        self.eventually(f"balsa --endpoints localhost:{port} status --check")

        published = self.sh("docker ps --filter ancestor=" + IMAGE + " --format '{{.Ports}}'")
        self.assertEqual(set(re.findall(r"(\S+):[\d-]+->", published)), {"127.0.0.1"})

    def check_data_survives(self, *restarts):
        for number, restart in enumerate(restarts):
            self.sh(f"balsa put kept {number}\n{restart}")
            self.assertEqual(self.sh("balsa get kept --timeout 60s"), f"{number}\n", restart)

    def follow_advice(self, container):
        return self.sh(self.eventually("balsa status 2>&1 | grep '^ *docker '").replace("CONTAINER", container))

    def start_dev(self, options, arguments):
        self.addCleanup(self.sh, "docker rm --force balsa")
        self.sh(f"docker run --detach --name balsa {options} {IMAGE} dev {arguments}")
        self.eventually("docker logs balsa | grep Ctrl-C")
        printed = self.sh("docker logs balsa").split("with any node:\n")[1].split("\n\n")[0]
        self.assertIn('"value":"exampleValue"', self.sh(printed))

    def test_one_node(self):
        start = documented("README.md", "docker run").split("\n", 1)[1]
        self.assertEqual(start, documented(PAGE, "--name balsa"))
        self.addCleanup(self.sh, "docker rm --force balsa && docker volume rm balsa")
        self.sh(start)
        self.check_from_host(3000)
        self.sh(documented(PAGE, "docker exec"))
        self.sh("balsa backup --verify backup.balsa")

        self.check_data_survives(
            "docker stop balsa; [ $(docker wait balsa) = 0 ]; docker start balsa",
            "docker kill balsa; docker start balsa",
            f"docker rm --force balsa; {start}",
        )

    def test_dev(self):
        self.start_dev("-p 127.0.0.1:3000-3002:3000-3002 -e BALSA_ALLOW_ANONYMOUS=true", "")
        self.check_from_host(3002)

    def test_dev_without_the_opt_out_exits(self):
        self.assertEqual(self.sh(f"docker run --rm {IMAGE} dev --nodes 1 >&2 || echo $?"), "1\n")

    def test_dev_with_a_cluster_key(self):
        self.start_dev("-p 127.0.0.1:3000:3000", "--secure")

    def test_dev_stays_on_loopback_on_the_hosts_network(self):
        self.start_dev("--network host", "--nodes 1")
        listening = self.sh("ss -Hltn 'sport = 3000 or sport = 2379' | awk '{print $4}'")
        self.assertEqual(set(listening.split()), {"127.0.0.1:3000", "127.0.0.1:2379"})

    def test_compose(self):
        self.addCleanup(self.sh, f"{COMPOSE} down --volumes")
        start = documented(PAGE, "compose.yaml up")
        self.sh(start)
        for port in (3000, 3001, 3002):
            self.check_from_host(port)
        self.check_data_survives(*(f"{COMPOSE} {stop}; {start}" for stop in ("stop", "kill", "down")))

        report = self.sh(start + documented(PAGE, "failover-test"))
        self.assertRegex(report, r"acknowledged writes lost +0")
        self.assertEqual(self.sh("balsa range --keys --timeout 60s"), "kept\n")

        restore = documented(PAGE, "restore -")
        self.sh(f"rm -f backup.balsa\n{restore}true")
        self.assertEqual(self.sh("balsa range --keys"), "kept\n", "a restore without a backup")
        self.sh(documented(PAGE, "balsa backup backup.balsa") + "balsa put later 1\n" + restore)
        self.assertEqual(self.sh("balsa range --keys"), "kept\n")

        self.sh(f"{COMPOSE} stop balsa-2")
        self.assertIn("balsa-balsa-2-1", self.follow_advice("balsa-balsa-2-1"))
        self.eventually("balsa status --check")

        self.sh(f"{COMPOSE} kill balsa-1 balsa-2")
        self.eventually(f"! {COMPOSE} exec -T balsa-0 balsa-node ready")

        recover = self.eventually("{ balsa status 2>&1 || true; } | grep '^ *docker .* recover'")
        self.sh(f"{COMPOSE} stop")
        self.assertIn("--yes", self.sh(recover.replace("CONTAINER", "balsa-balsa-0-1").replace("IMAGE", IMAGE)))

    def test_compose_with_a_cluster_key(self):
        self.addCleanup(self.sh, "docker compose -f deploy/compose.secure.yaml down --volumes")
        output = self.sh(documented(PAGE, "new-key") + documented(PAGE, "admin-token"))
        self.assertIn("on all members", output)
        self.assertIn('"keys"', output)
        self.assertIn("credentials_required", self.sh("curl localhost:3001/exampleKey"))
