"""The company's own PKI: a server certificate under an intermediate CA, and a client certificate under a CA."""

LEAF_DAYS = 130
# Both CAs expire during the year.
CA_DAYS = {"intermediate": 200, "clients": 290}
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


class Certificates:
    def __init__(self, world):
        self.world = world
        # The day on which each certificate expires, by its common name.
        self.ends = {}
        self.generation = 0
        self.client_ca = None

        world.run("mkdir tls pki")
        self.root = self.issue("root", 3650)
        self.renew_intermediate()
        self.renew_client_ca()

    def issue(self, name, days, issuer=None, is_ca=True):
        """Writes a certificate and its key, and returns their path without an extension."""
        self.generation += 1
        path = f"pki/{name}-{self.generation}"
        extensions = "-addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:localhost"
        options = (f"-CA {issuer}.crt -CAkey {issuer}.key " if issuer else "") + ("" if is_ca else extensions)

        # Each process sees a new day up to a second late, so a certificate is backdated.
        request = f"openssl req -x509 {NEW_KEY} -subj /CN={name} -days {days + 5} -keyout {path}.key -out {path}.crt {options}"
        self.world.run(request, FAKETIME=f"{self.world.day - 5:+}d")
        self.ends[name] = self.world.day + days
        return path

    def read(self, *paths):
        return "".join((self.world.root / path).read_text() for path in paths)

    def renew_intermediate(self):
        self.intermediate = self.issue("intermediate", CA_DAYS["intermediate"], self.root)
        self.renew_server()

    def renew_server(self):
        leaf = self.issue("server", LEAF_DAYS, self.intermediate, is_ca=False)
        self.world.write("tls/tls.key", self.read(f"{leaf}.key"))
        self.world.write("tls/tls.crt", self.read(f"{leaf}.crt", f"{self.intermediate}.crt"))

    def renew_client_ca(self):
        """Trusts a new CA, moves the client to it, and then removes the old one."""
        old, self.client_ca = self.client_ca, self.issue("clients", CA_DAYS["clients"])
        if old:
            self.world.write("clients.crt", self.read(f"{old}.crt", f"{self.client_ca}.crt"))
            self.world.pause(5)  # nodes reload the file every 2 s
        self.renew_client()
        self.world.pause(2 if old else 0)
        self.world.write("clients.crt", self.read(f"{self.client_ca}.crt"))

    def renew_client(self):
        leaf = self.issue("legacy", LEAF_DAYS, self.client_ca, is_ca=False)
        self.world.write("legacy.pem", self.read(f"{leaf}.crt", f"{leaf}.key"))
