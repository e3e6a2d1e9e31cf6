"""Tokens of a local issuer, in both APIs."""

import base64
import hashlib
import hmac
import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import jwt
from cluster import Cluster, Test, self_signed, wait_for
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from local_issuer import Key, LocalIssuer
from person import Person

OK, INVALID_ARGUMENT, PERMISSION_DENIED, UNAUTHENTICATED = 0, 3, 7, 16


def encoded(part):
    raw = part if isinstance(part, bytes) else json.dumps(part).encode()
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


class Tokens(Test):
    def start(self, size=1, flags=(), **settings):
        self.issuer = LocalIssuer(self)
        self.cluster = Cluster(self, {"sso": self.issuer.settings(**settings)}, size, flags)
        return self.issuer, self.cluster

    def allow(self, role, *members):
        flags = [f"--member={member}" for member in members]
        return self.cluster.as_admin("role", "put", role, f"--allow={role}/=read,write,lock", *flags)

    def allow_through_api(self, role, *members):
        """Like `allow`, but also for members of unknown issuers, which the CLI rejects."""
        body = {"allow": [{"prefix": f"{role}/", "can": ["read", "write", "lock"]}], "members": members}
        self.cluster.http("PUT", f"/v1/roles/{role}", self.cluster.admin, json=body).raise_for_status()

    def assert_writes(self, token, allowed, denied=()):
        for prefixes, http, grpc in [(allowed, 200, OK), (denied, 403, PERMISSION_DENIED)]:
            for prefix in prefixes:
                response = self.cluster.put(f"{prefix}/k", token)
                self.assertEqual(response.status_code, http, response.text)
                self.assertEqual(self.cluster.grpc("KV/Put", [f"{prefix}/k", "1"], token)[0], grpc, prefix)

    def test_roles_name_callers_groups_and_prefixes(self):
        issuer, cluster = self.start()
        self.allow("shop", "group:sso:shop")
        self.allow("ops", "group:sso:Site Reliability")
        self.allow("own", "sso:alice", "bob")
        self.allow("bots", "sso:bot-*")
        with self.assertRaisesRegex(AssertionError, "no issuer `other`"):
            self.allow("other", "other:alice", "group:other:shop")
        self.allow_through_api("other", "other:alice", "group:other:shop")

        alice = issuer.token(groups=["shop", "Site Reliability", "unlisted"])
        self.assert_writes(alice, ["shop", "ops", "own"], ["bots", "other"])
        self.assert_writes(issuer.token("bot-1", groups="shop"), ["bots", "shop"], ["ops"])
        for name in ["bob", "root", "local", "anonymous", "kubernetes:a/b", "group:sso:shop", "*"]:
            self.assert_writes(issuer.token(name), [], ["shop", "own", "bots"])
        denial = cluster.put("shop/k", issuer.token("eve", groups=["guests"])).json()["detail"]
        self.assertIn("no role lists it or its groups (group:sso:guests)", denial)

        whoami = cluster.http("GET", "/v1/whoami", alice).json()
        self.assertEqual((whoami["name"], len(whoami["groups"])), ("sso:alice", 3))
        self.assertIn("sso:alice", cluster.as_admin("history", "ops/k"))
        self.assertIn("sso:alice", cluster.as_admin("top"))
        self.assertRegex(cluster.as_admin("principals"), r"group:sso:shop\tissuer")
        wait_for("the audit log", lambda: "sso:eve" in cluster.log())

        # A cached token follows a change of roles at once.
        cluster.as_admin("role", "delete", "shop")
        self.assert_writes(alice, ["ops"], ["shop"])

    def test_every_wrong_token_is_rejected_with_its_cause(self):
        issuer, cluster = self.start(name_claim="email")
        self.allow("shop", "sso:*")
        key, stranger, encryption = issuer.keys[0], Key("first"), Key("encryption", use="enc")
        issuer.keys.append(encryption)

        now = int(time.time())
        claims = issuer.claims(email="a@example.com", email_verified=True, exp=now + 300)
        good = key.sign(claims)
        self.assert_writes(good, ["shop"])

        head, _, signature = good.split(".")
        public = key.private.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        confused = f"{encoded({'alg': 'HS256', 'kid': 'first'})}.{encoded(claims)}"
        cases = [
            (key.sign(claims | {"aud": ["other"]}), 'audience ["other"], and must be for balsa'),
            (key.sign(claims | {"aud": None}), "no audience"),
            (key.sign(claims | {"iss": issuer.url + "2"}), "does not accept tokens from the issuer"),
            (key.sign(claims, "PS256"), "algorithm"),
            (f"{confused}.{encoded(hmac.digest(public, confused.encode(), hashlib.sha256))}", "algorithm"),
            (stranger.sign(claims), "signature is invalid"),
            (stranger.sign(claims, kid="new", jwk=stranger.jwk, jku=f"{issuer.url}/stranger/keys"), "unknown key"),
            (encryption.sign(claims), "unknown key"),
            (f"{head}.{encoded(claims | {'email': 'b@example.com'})}.{signature}", "signature is invalid"),
            (f"{encoded({'alg': 'none'})}.{encoded(claims)}.", "no signature"),
            (f"{head}.{encoded(claims)}.", "no signature"),
            (key.sign(claims | {"exp": now - 1}), "ago, according to this node's clock"),
            (key.sign(claims | {"exp": None}), "lacks the claim `exp`"),
            (key.sign(claims | {"exp": now + 2 * 86_400}), "more than 24 hours"),
            (key.sign(claims | {"nbf": now + 120}), "not valid yet"),
            (key.sign(claims | {"padding": "x" * 10_500}), "too large"),
            (key.sign(claims | {"email_verified": False}), "not verified"),
            (key.sign(claims | {"email_verified": None}), "not verified"),
            (key.sign(claims | {"email": None}), "lacks the claim `email`"),
            (key.sign(claims | {"email": "a\nb"}), "control characters"),
            (key.sign(claims | {"groups": [1]}), "list of strings"),
            (key.sign(claims, typ="logout+jwt"), "such as a logout"),
            (key.sign(claims | {"events": {"http://schemas.openid.net/event/backchannel-logout": {}}}), "such as a logout"),
            (key.sign(claims | {"cnf": {"jkt": "a"}}), "bound to its holder's key"),
        ]
        for token, cause in cases:
            with self.subTest(cause):
                response = cluster.put("shop/wrong", token)
                self.assertEqual(response.status_code, 401, response.text)
                self.assertIn(cause, response.json()["detail"])

                # etcd's clients log in again after their usual message, and learn the cause there.
                status, text = cluster.grpc("KV/Put", ["shop/wrong", "1"], token)
                self.assertEqual(status, UNAUTHENTICATED)
                self.assertIn("etcdserver: invalid auth token" if cause.startswith("ago") else cause, text)
                status, text = cluster.grpc("Auth/Authenticate", ["anybody", token])
                self.assertEqual(status, INVALID_ARGUMENT)
                self.assertIn(cause, text)

        self.assertEqual(cluster.http("GET", "/v1/kv/shop/wrong", good).status_code, 404)
        self.assertFalse([path for path in issuer.requests if "stranger" in path])

    def test_the_documented_claims_of_public_providers(self):
        rsa, entra, curve = Key("rsa", alg="RS256"), Key("entra", x5t="a", issuer="b"), Key("ec", "ES256")
        keys = self.root / "keys.json"
        keys.write_text(json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "AA"}, rsa.jwk, entra.jwk, curve.jwk]}))

        microsoft = "https://login.microsoftonline.com/00000000-0000-0000-0000-000000000001/v2.0"
        issuers = {
            "github": {"url": "https://token.actions.githubusercontent.com"},
            "gitlab": {"url": "https://gitlab.com/"},
            "entra": {"url": microsoft, "name_claim": "oid", "groups_claim": "groups"},
            "google": {"url": "https://accounts.google.com", "name_claim": "email", "groups_claim": "hd"},
            "nested": {"url": "https://sso.example.com", "groups_claim": "realm_access.roles"},
        }
        self.cluster = Cluster(self, {name: issuer | {"audience": "balsa", "keys": str(keys)} for name, issuer in issuers.items()})
        groups = [f"00000000-0000-0000-0000-{number:012}" for number in range(200)]
        members = ["github:repo:acme/shop:ref:refs/heads/main", "gitlab:project_path:acme/shop:ref_type:branch:ref:main"]
        self.allow("shop", *members, f"group:entra:{groups[-1]}", "google:a@example.com", "group:nested:shop")

        github = {"iss": issuers["github"]["url"], "repository": "acme/shop", "run_id": "1", "nbf": int(time.time()) - 300}
        gitlab = {"iss": "https://gitlab.com", "project_id": "1", "runner_id": 1, "groups_direct": ["acme"]}
        google = {"sub": "1", "azp": "balsa", "email": "a@example.com", "email_verified": True, "hd": "example.com"}
        for key, claims, is_allowed in [
            (rsa, github | {"sub": "repo:acme/shop:ref:refs/heads/main"}, True),
            (rsa, github | {"sub": "repo:acme/shop:ref:refs/heads/main-2"}, False),
            (rsa, github | {"sub": "repo:acme/shop:pull_request"}, False),
            (rsa, gitlab | {"sub": "project_path:acme/shop:ref_type:branch:ref:main"}, True),
            (rsa, gitlab | {"sub": "project_path:acme/shop:ref_type:tag:ref:main"}, False),
            (rsa, gitlab | {"sub": "repo:acme/shop:ref:refs/heads/main"}, False),
            (entra, {"iss": microsoft, "sub": "x", "oid": "1", "ver": "2.0", "groups": groups}, True),
            (entra, {"iss": microsoft, "sub": "x", "oid": "1", "_claim_names": {"groups": "src1"}}, False),
            (rsa, google | {"iss": "https://accounts.google.com"}, True),
            (rsa, google | {"iss": "accounts.google.com", "email_verified": "true"}, True),
            (curve, {"iss": "https://sso.example.com", "sub": "a", "realm_access": {"roles": ["shop"]}}, True),
        ]:
            with self.subTest(claims["sub"]):
                self.assert_writes(key.sign(claims | {"aud": "balsa"}), ["shop"] * is_allowed, ["shop"] * (not is_allowed))

    def test_no_pattern_admits_all_users_of_a_public_provider(self):
        key = Key("rsa", alg="RS256")
        urls = {
            "ci": "https://token.actions.githubusercontent.com",
            "gitlab": "https://gitlab.com/",
            "google": "https://accounts.google.com",
            "own": "https://gitlab.example.com",
        }
        issuers = {name: {"url": url, "audience": "balsa", "keys": json.dumps({"keys": [key.jwk]})} for name, url in urls.items()}
        declared = {"shop": {"allow": [{"prefix": "shop/", "can": ["write"]}], "members": ["ci:*", "ci:repo:acme/*"]}}
        cluster = self.cluster = Cluster(self, issuers, flags=["--roles", json.dumps(declared)])

        def token_of(owner):
            return key.sign({"iss": urls["ci"], "aud": "balsa", "sub": f"repo:{owner}/shop:pull_request"})

        wait_for("the declared role", lambda: cluster.put("shop/k", token_of("acme")).ok)
        self.assert_writes(token_of("acme-2"), [], ["shop"])
        wait_for("the reason in the log", lambda: "`ci:*`, which would admit anyone" in cluster.log())

        wide = ["ci:*", "ci:re*", "ci:repo:*", "ci:repo:acme*", "gitlab:project_path:*", "google:*", "google:alice@*"]
        wide += ["ci:environment:production:*", "ci:ref:refs/heads/main:*", "ci:environment:repo:*", "ci:repo_property_team_id:1:*"]
        wide += ["ci:job_workflow_ref:acme/*", "ci:environment:enterprise:repo:*"]
        for member in wide:
            response = cluster.http("PUT", "/v1/roles/team", cluster.admin, json={"members": ["bob", member]})
            self.assertEqual(response.status_code, 400, member)
            self.assertIn(f"`{member}`, which would admit anyone", response.text)
        self.assertEqual(cluster.http("GET", "/v1/roles/team", cluster.admin).status_code, 404)

        self.allow("team", "ci:repo:acme@1/*", "ci:acme/*", "ci:repository_owner:acme:*", "gitlab:project_path:acme/*", "own:*")
        self.allow("team", "ci:repository_owner_id:1:*", "ci:environment:production:repo:acme/*")
        self.allow("team", "ci:repo:acme@*", "ci:pull_request:repo:acme/*", "gitlab:namespace_id:7:*")

    def test_a_stored_pattern_does_not_admit_all_users_of_a_public_provider(self):
        key, url = Key("rsa", alg="RS256"), "https://token.actions.githubusercontent.com"
        issuers = {"ci": {"url": url, "audience": "balsa", "keys": json.dumps({"keys": [key.jwk]})}}
        owner, stranger = (key.sign({"iss": url, "aud": "balsa", "sub": f"repo:{name}/shop:pull_request"}) for name in ["acme", "acme-2"])

        # The nodes accept these members, because they do not know the issuer yet.
        cluster = self.cluster = Cluster(self, {}, size=3)
        self.allow_through_api("shop", "ci:repo:acme*", "ci:repo:acme/*", "ci:*")
        self.allow_through_api("ops", "ci:repo:*", "bob")

        # One node's settings remove no member, even while it leads. It rejects the token, also from its cache.
        # The declared role shows when that node has examined the roles.
        cluster.flags = ["--roles", json.dumps({"declared": {"members": ["bob"]}})]
        cluster.restart(0, issuers)
        cluster.as_admin("transfer", "--slot", "0")
        wait_for("the declared role", lambda: cluster.http("GET", "/v1/roles/declared", cluster.admin).ok)
        for _ in range(2):
            response = cluster.put("shop/k", stranger)
            self.assertEqual(response.status_code, 401, response.text)
            self.assertIn("which would admit anyone", response.text)
        self.assertEqual(cluster.grpc("KV/Range", ["shop/k"], stranger)[0], UNAUTHENTICATED)

        for slot in [1, 2]:
            cluster.restart(slot, issuers)
        wait_for("the removal", lambda: cluster.put("shop/k", owner).ok)
        wait_for("the warning", lambda: any("removed a member from a role" in cluster.log(slot) for slot in range(3)))
        members = [cluster.http("GET", f"/v1/roles/{role}", cluster.admin).json()["members"] for role in ["shop", "ops"]]
        self.assertEqual(members, [["ci:repo:acme/*"], ["bob"]])
        self.assert_writes(owner, ["shop"], ["ops"])
        self.assert_writes(stranger, [], ["shop", "ops"])

    def test_rotation_outage_and_restart(self):
        issuer, cluster = self.start(size=3)
        self.allow("shop", "sso:alice")
        old = issuer.token()
        for slot in range(3):
            self.assertTrue(cluster.put("shop/k", old, slot).ok)

        # The first request with a new key succeeds, and the withdrawn key's cached tokens end.
        issuer.keys = [Key("second")]
        for slot in range(3):
            self.assertEqual([cluster.put("shop/k", token, slot).status_code for token in (issuer.token(), old)], [200, 401])

        started, before = time.monotonic(), len(issuer.requests)
        invented = [issuer.keys[0].sign(issuer.claims(iat=int(time.time()) - 60), kid=str(number)) for number in range(100)]
        self.assertEqual({cluster.put("shop/k", token).status_code for token in invented}, {401})
        self.assertLessEqual(len(issuer.requests) - before, 2 + 2 * (time.monotonic() - started) // 10)

        # While fetches are paused, a token that is newer than the keys is worth a retry.
        newer = issuer.keys[0].sign(issuer.claims(iat=int(time.time()) + 30), kid="next")
        self.assertEqual(cluster.put("shop/k", newer).status_code, 503)

        issuer.stop()
        cluster.restart(1)
        self.assertIn("slot 1", wait_for("the note", lambda: cluster.note("BalsaIssuerUnreachable", slot=2)))
        self.assertTrue(cluster.put("shop/k", issuer.token(jti="new"), slot=1).ok)
        self.assertEqual(cluster.put("shop/k", invented[0], slot=1).status_code, 503)

        issuer.start()
        wait_for("the note's end", lambda: not cluster.note("BalsaIssuerUnreachable", slot=2))
        self.assertIsNone(cluster.note("BalsaIssuersDiffer"))
        for issuers, difference in [({}, "missing in slot 2"), ({"sso": issuer.settings(audience="b")}, "other settings")]:
            cluster.restart(2, issuers)
            wait_for(difference, lambda difference=difference: difference in (cluster.note("BalsaIssuersDiffer") or ""))

        # The saved keys belong to the URL, not to the name.
        cluster.restart(2, {"sso": issuer.settings(url="https://localhost:1")})
        self.assertEqual(cluster.put("shop/k", issuer.token(iss="https://localhost:1"), slot=2).status_code, 503)

    def test_any_listed_audience_is_accepted_and_a_wrong_one_is_named_whichever_key_signed(self):
        issuer, cluster = self.start(audience=["balsa", "proxy"])
        self.allow("shop", "sso:alice")
        issuer.keys.append(Key("second"))
        self.assert_writes(issuer.keys[1].sign(issuer.claims(aud="proxy")), ["shop"])

        unnamed = jwt.PyJWS().encode(json.dumps(issuer.claims(aud="other", exp=int(time.time()) + 60)).encode(), jwt.Key.load(issuer.keys[0].private, "RS256"), "RS256")
        self.assertIn("must be for balsa or proxy", cluster.put("shop/k", unnamed).text)
        self.assertIn("left the groups out", cluster.put("shop/k", issuer.token("bob", _claim_names={"groups": "a"})).text)

    def test_a_watch_ends_only_if_the_key_that_signed_its_token_is_withdrawn(self):
        issuer, cluster = self.start()
        self.allow("shop", "sso:alice")
        withdrawn, kept = issuer.keys[0], Key("kept")
        issuer.keys.append(kept)
        streams = [cluster.http("GET", "/v1/watch?prefix=shop/", key.sign(issuer.claims()), stream=True) for key in (kept, withdrawn)]
        self.assertEqual([stream.status_code for stream in streams], [200, 200])

        issuer.keys = [Key("new"), kept]
        wait_for("the new keys", lambda: cluster.put("shop/before", issuer.token()).ok)
        cluster.put("shop/after", cluster.admin)

        events = [any(b"shop/after" in line for line in stream.iter_lines(1)) for stream in streams]
        self.assertEqual(events, [True, False])

    def test_a_wait_for_a_lock_needs_a_valid_token_with_a_role_at_its_turn(self):
        issuer, cluster = self.start()
        self.allow("shop", "group:sso:shop", "group:sso:temporary")

        def post(path, token, key=None, **body):
            return cluster.http("POST", path, token, headers={"Idempotency-Key": key} if key else None, json=body)

        def waiting():
            return cluster.http("GET", "/v1/locks/shop/l", cluster.admin).json()["waiting"]

        held = post("/v1/locks/shop/l", cluster.admin, ttl="1m").json()
        brief = issuer.token(groups=["shop"], exp=int(time.time()) + 5)
        lease, other_lease = (post("/v1/leases", brief, ttl="1m").json()["lease"] for _ in range(2))
        with ThreadPoolExecutor() as pool:
            demoted = pool.submit(post, "/v1/locks/shop/l", issuer.token("bob", groups=["temporary"]), wait="50s")
            wait_for("the first waiter", lambda: waiting() == 1)
            unleased = pool.submit(post, "/v1/locks/shop/l", brief, wait="50s")
            leased = pool.submit(post, "/v1/locks/shop/l", brief, wait="50s", lease=other_lease)
            resumable = pool.submit(post, "/v1/locks/shop/l", brief, "key", wait="50s", lease=lease)

            for ended in [unleased, leased]:
                self.assertEqual(ended.result().status_code, 401)
                self.assertIn("token expired while this request waited", ended.result().text)
            self.assertIn("stays in the lock's queue", resumable.result().text)

            # A person who has left the group can neither resume the wait nor keep the position in the queue.
            self.assertEqual(post("/v1/locks/shop/l", issuer.token(), "key", wait="50s", lease=lease).status_code, 403)
            self.assertEqual(post(f"/v1/leases/{lease}/keepalive", issuer.token()).status_code, 403)

            resumed = pool.submit(post, "/v1/locks/shop/l", issuer.token(groups=["shop"]), "key", wait="50s", lease=lease)
            self.assertTrue(post(f"/v1/leases/{lease}/keepalive", issuer.token(groups=["shop"])).ok)
            cluster.as_admin("role", "remove-member", "shop", "group:sso:temporary")
            cluster.http("DELETE", f"/v1/locks/shop/l?token={held['token']}", cluster.admin)
            self.assertEqual((demoted.result().status_code, resumed.result().status_code), (409, 200))

        self.assertEqual(post(f"/v1/leases/{lease}/keepalive", issuer.token()).status_code, 403)

    def test_a_candidate_without_a_new_token_leaves_the_queue_long_before_its_lease_expires(self):
        issuer, cluster = self.start()
        self.allow("shop", "group:sso:shop")
        cluster.http("POST", "/v1/locks/shop/l", cluster.admin, json={"ttl": "5m"})
        files = {name: self.root / name for name in ["stays", "leaves"]}
        candidates = {}
        for name, file in files.items():
            file.write_text(issuer.token(name, groups=["shop"], exp=int(time.time()) + 5))
            variables = os.environ | {"BALSA_ENDPOINTS": cluster.url(), "BALSA_CA": str(cluster.ca), "BALSA_TOKEN_FILE": str(file)}
            candidates[name] = self.spawn(["balsa", "elect", "shop/l", "--value", name, "--ttl", "5m", "--", "true"], env=variables, stderr=subprocess.PIPE)

        def waiting():
            return cluster.http("GET", "/v1/locks/shop/l", cluster.admin).json()["waiting"]

        wait_for("both candidates", lambda: waiting() == 2)
        for name, file in files.items():
            file.write_text(issuer.token(name, groups=["shop"] * (name == "stays")))
        wait_for("one to leave", lambda: waiting() < 2)

        cluster.as_admin("unlock", "shop/l")
        self.assertEqual([candidate.wait(30) == 0 for candidate in candidates.values()], [True, False])
        self.assertNotIn("leaves", cluster.as_admin("history", "shop/l"))

    def test_a_lock_skips_a_waiter_whose_token_has_expired_while_nobody_watched_it(self):
        issuer, cluster = self.start()
        self.allow("shop", "group:sso:shop")
        held = cluster.http("POST", "/v1/locks/shop/l", cluster.admin, json={"ttl": "5m"}).json()
        brief = issuer.token(groups=["shop"], exp=int(time.time()) + 5)
        leases = [cluster.http("POST", "/v1/leases", brief, json={"ttl": "5m"}).json()["lease"] for _ in range(2)]

        def state():
            return cluster.http("GET", "/v1/locks/shop/l", cluster.admin).json()

        with ThreadPoolExecutor() as pool:
            for count, lease in enumerate(leases, 1):
                pool.submit(cluster.http, "POST", "/v1/locks/shop/l", brief, headers={"Idempotency-Key": str(lease)}, json={"wait": "5m", "lease": lease})
                wait_for("the waiter", lambda count=count: state()["waiting"] == count)
            cluster.restart(0)

        # Only the second waiter gets a new token. The probe's lease expires by the same clock as the tokens.
        self.assertTrue(cluster.http("POST", f"/v1/leases/{leases[1]}/keepalive", issuer.token(groups=["shop"])).ok)
        cluster.as_admin("put", "probe", "1", "--ttl", "6s")
        wait_for("the expiry", lambda: cluster.http("GET", "/v1/kv/probe", cluster.admin).status_code == 404)

        cluster.http("DELETE", f"/v1/locks/shop/l?token={held['token']}", cluster.admin)
        self.assertEqual(state()["holder"]["lease"], leases[1])

    def test_a_login_survives_a_failing_provider_until_it_rejects_the_refresh_token(self):
        issuer, self.cluster = self.start()
        alice = Person(self, "alice")
        issuer.scripted = [(502, "bad gateway"), (400, {"error": "authorization_pending"})]
        started = time.monotonic()
        alice.check("login")
        self.assertGreaterEqual(time.monotonic() - started, 2, "the polls have pauses")

        [saved] = alice.home.glob(".config/**/*.login")
        issuer.scripted = [(200, {"token_type": "Bearer", "access_token": "opaque", "refresh_token": "rotated"}), (400, {"error": "invalid_request"})]
        wait_for("the new refresh token", lambda: alice.run("token", "print") and json.loads(saved.read_text())["refresh_token"] == "rotated")
        wait_for("the advice", lambda: "run `balsa login` again" in alice.run("token", "print").stderr)

    def test_a_command_that_ends_during_a_renewal_keeps_the_login(self):
        issuer, cluster = self.start()
        self.allow("shop", "sso:alice")
        options = {"env": {"HOME": str(self.root), "PATH": os.environ["PATH"]}, "cwd": self.root}
        script = f"balsa --endpoints {cluster.url()} context add c --ca {cluster.ca} && balsa context use c && balsa login"
        subprocess.run(script, shell=True, check=True, capture_output=True, **options)

        issuer.may_respond.clear()
        holder = self.spawn(["balsa", "lock", "shop/l", "--", "sh", "-c", "until [ -e stop ]; do sleep 0.05; done"], **options)
        wait_for("a refresh", lambda: len(issuer.refresh_tokens) > 1)
        (self.root / "stop").touch()
        wait_for("the release", lambda: not cluster.http("GET", "/v1/locks/shop/l", cluster.admin).json().get("holder"))
        with self.assertRaises(subprocess.TimeoutExpired):
            holder.wait(0.5)

        issuer.may_respond.set()
        self.assertEqual(holder.wait(30), 0)
        [saved] = self.root.glob(".config/**/*.login")
        self.assertEqual(json.loads(saved.read_text())["refresh_token"], issuer.refresh_tokens[-1])

    def test_a_certificate_cannot_pose_as_a_caller_or_a_group(self):
        ca, ca_key = self_signed(self.root, "clients")
        self.start(flags=["--etcd-client-ca", ca])
        self.allow_through_api("shop", "sso:alice", "group:sso:shop", "later:*", "web")

        extensions = self.root / "extensions"
        extensions.write_text("basicConstraints=CA:FALSE")
        for name, status in [("web", OK), ("sso:alice", UNAUTHENTICATED), ("group:sso:shop", UNAUTHENTICATED), ("later:a", PERMISSION_DENIED)]:
            certificate = self.root / "client.crt"
            request = subprocess.check_output(["openssl", "req", "-new", "-key", ca_key, "-subj", f"/CN={name}"])
            signing = ["openssl", "x509", "-req", "-CA", ca, "-CAkey", ca_key, "-extfile", extensions, "-out", certificate]
            subprocess.run(signing, input=request, check=True, capture_output=True)
            self.assertEqual(self.cluster.grpc("KV/Put", ["shop/k", "1"], key=ca_key.read_bytes(), certificate=certificate.read_bytes())[0], status, name)
