"""The URLs of nodes."""

import ipaddress
import re
from urllib.parse import quote, urlsplit

from ._errors import SettingsError

_SCHEME_PORTS = {"http": 80, "https": 443}
_BALSA_PORT = 3000


class Endpoint:
    def __init__(self, text: str) -> None:
        """Parses a URL. Without a scheme, it means plain HTTP, and Balsa's port by default."""
        invalid = SettingsError("an endpoint is invalid; use the form http://HOST:PORT")
        try:
            url = urlsplit(text if "://" in text else f"http://{text}")
            self.host = (url.hostname or "").encode("idna").decode()
            port = url.port
        except ValueError:
            raise invalid from None
        if url.scheme not in _SCHEME_PORTS or not re.fullmatch(r"[\w.:%-]+", self.host) or "@" in url.netloc or url.query:
            raise invalid

        usual_port = _SCHEME_PORTS[url.scheme]
        if port is None:
            port = usual_port if "://" in text else _BALSA_PORT
        self.port = port
        self.is_encrypted = url.scheme == "https"
        #: The host's IP address, unless it has a name.
        self.address = _address(self.host)

        #: The value of the header `Host`.
        self.authority = (f"[{self.host}]" if ":" in self.host else self.host) + ("" if port == usual_port else f":{port}")
        #: The path below which a proxy serves the node.
        self.root = quote(url.path.rstrip("/"), safe="/%")
        self.url = f"{url.scheme}://{self.authority}{self.root}"

        #: Whether a token may be sent: never without TLS to another machine.
        self.protects_tokens = self.is_encrypted or self.host == "localhost" or bool(self.address and self.address.is_loopback)


def _address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None
