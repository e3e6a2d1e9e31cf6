"""The endpoints and credentials: from arguments, variables, a context of the command line tool, or a Pod's mounted secrets."""

import json
import math
import os
import re
import ssl
from dataclasses import dataclass, field
from pathlib import Path

from ._endpoints import Endpoint
from ._errors import SettingsError
from ._waiting import now

FilePath = str | os.PathLike[str]
_TIMEOUT_SECONDS = 10
_POD_SECRETS = Path("/var/run/secrets/balsa")
_TOKEN_REREAD_SECONDS = 10
_NAMES_FOR_ENDPOINTS = [f"BALSA_{name}" for name in ("ENDPOINT", "ADDR", "ADDRESS", "HOST", "SERVER", "URL", "URLS")]
_INHERITED = {"balsa-fences": "BALSA_FENCES", "balsa-leased-keys": "BALSA_LEASED_KEYS"}


class Token:
    """A bearer token, or a file with one that can be rotated."""

    def __init__(self, text: str | None, file: FilePath | None) -> None:
        self._file = None if text or not file else Path(file).absolute()
        self._text = _checked_token(_read_text(self._file, "the token file") if self._file else text)
        self._read_at = now()
        if self._file and not self._text:
            raise SettingsError("the token file is empty")

    def current(self) -> str | None:
        if now() - self._read_at > _TOKEN_REREAD_SECONDS:
            self.reread()
        return self._text

    def reread(self) -> str | None:
        """Reads the file again. It may be missing or empty for a moment while it is replaced."""
        self._read_at = now()
        if self._file and self._file.is_file():
            try:
                self._text = _checked_token(_read_text(self._file, "the token file")) or self._text
            except SettingsError:
                pass
        return self._text


@dataclass
class Settings:
    endpoints: list[str]
    token: Token
    ca: FilePath | None = field(repr=False)
    expected_cluster: str | None
    timeout: float
    # How long `update` retries after conflicts. Only a timeout that the caller has set limits that.
    update_timeout: float
    # The endpoints that must show the expected cluster's ID before they get the token.
    unproven: set[str] = field(default_factory=set)
    # The headers that name the locks and keys of a parent command such as `balsa lock`.
    inherited: dict[str, str] = field(default_factory=dict)
    # The CA certificates as they were last read. A forked worker may have given up the right to read the file.
    _certificates: str | None = field(default=None, repr=False)

    def tls(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self.endpoints[0].startswith("https:"):
            self.load_ca(context, self._certificates)
        return context

    def load_ca(self, context: ssl.SSLContext, text: str | None = None) -> None:
        if self.ca is None:
            return context.load_default_certs()
        text = text or (str(self.ca) if "-----BEGIN " in str(self.ca) else _read_text(Path(self.ca), "the CA file"))
        try:
            context.load_verify_locations(cadata=text.encode("ascii", "ignore").decode())
        except (ssl.SSLError, ValueError) as error:
            raise SettingsError(f"the CA certificates are unusable: {error}") from None
        self._certificates = text


def resolve(
    endpoints: str | list[str] | None,
    context: str | None,
    token: str | None,
    token_file: FilePath | None,
    ca: FilePath | None,
    timeout: float | None,
) -> Settings:
    if context == "" or (endpoints is not None and not endpoints):
        raise SettingsError("the endpoints or the context's name is empty")
    update_timeout = math.inf if timeout is None else timeout
    timeout = _TIMEOUT_SECONDS if timeout is None else timeout
    if not 0 < timeout <= 540:
        raise SettingsError("the timeout must be above 0 and at most 540 seconds")
    context = context or _variable("BALSA_CONTEXT")
    endpoints = endpoints or _endpoints_variable(context)
    _check_choice_of_cluster(is_chosen=bool(context or endpoints))
    saved = _context(context) if context or not endpoints else {}
    endpoints = endpoints or saved.get("endpoints") or "http://127.0.0.1:3000"
    urls = _urls(endpoints)
    if len({url.partition(":")[0] for url in urls}) != 1:
        raise SettingsError("give at least one endpoint, and let either all or none begin with https://")
    expected, unproven = _variable("BALSA_EXPECTED_CLUSTER") or saved.get("cluster"), set[str]()
    if not token and not token_file:
        token, token_file = _variable("BALSA_TOKEN"), _variable("BALSA_TOKEN_FILE")
    if not token and not token_file and "token_file" in saved:
        # A context's token is for its cluster only, so other endpoints than its own must show that they belong to it.
        unproven = set(urls) - set(_urls(saved.get("endpoints", "")))
        token_file = saved["token_file"] if not unproven or expected == saved.get("cluster") else None
    token_file = token_file or _pod_secret("token")
    ca = ca or _variable("BALSA_CA") or saved.get("ca") or _pod_secret("ca.crt")
    inherited = {header: value for header, name in _INHERITED.items() if (value := _variable(name))}
    return Settings(urls, Token(token, token_file), ca, expected, timeout, update_timeout, unproven, inherited)


def _check_choice_of_cluster(*, is_chosen: bool) -> None:
    """Raises if a variable that was meant to choose the cluster is empty or misnamed, so that a default would apply."""
    for name in ["BALSA_EXPECTED_CLUSTER", *([] if is_chosen else ["BALSA_ENDPOINTS", "BALSA_CONTEXT"])]:
        if name in os.environ and not _variable(name):
            raise SettingsError(f"{name} is set but empty; give it a value, or unset it")
    for name in () if is_chosen else _NAMES_FOR_ENDPOINTS:
        if _variable(name):
            raise SettingsError(f"{name} has no effect; set BALSA_ENDPOINTS instead")


def _endpoints_variable(context: str | None) -> str | None:
    """Ignores the endpoints that a parent command such as `balsa lock` has set, if another context than the parent's is named."""
    endpoints = _variable("BALSA_ENDPOINTS")
    parents_context, _, parents_endpoints = os.environ.get("BALSA_PARENT_CONNECTION", "").partition(" ")
    return None if endpoints == parents_endpoints and context not in (None, parents_context) else endpoints


def _urls(endpoints: str | list[str]) -> list[str]:
    listed = re.findall(r"""[^\s,;"']+""", endpoints if isinstance(endpoints, str) else ",".join(endpoints))
    return list(dict.fromkeys(Endpoint(text).url for text in listed))


def _context(name: str | None) -> dict[str, str]:
    """Returns the context with this name, or else the current one, if any."""
    home = _variable("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    file = _variable("BALSA_CONTEXTS_FILE") or os.path.join(home, "balsa", "contexts.json")
    try:
        saved = json.loads((_read_text(Path(file), file) if os.path.exists(file) else "") or "{}")
        name = name or saved.get("current")
        return dict(saved["contexts"][name]) if name else {}
    except KeyError:
        raise SettingsError(f"there is no context {name!r} in {file}") from None
    except (json.JSONDecodeError, AttributeError, TypeError) as error:
        raise SettingsError(f"cannot read {file}: {error}") from None


def _variable(name: str) -> str | None:
    return os.environ.get(name, "").strip().strip("\"'") or None


def _pod_secret(name: str) -> Path | None:
    return _POD_SECRETS / name if os.path.exists(_POD_SECRETS / name) else None


def _read_text(file: Path, what: str) -> str:
    """Reads a file as editors and PowerShell save it. The error omits the path, which may be a misplaced secret."""
    try:
        return file.read_text("utf-8-sig").strip()
    except OSError as error:
        raise SettingsError(f"cannot read {what}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise SettingsError(f"cannot read {what}: it is not UTF-8; save it in that encoding") from None


def _checked_token(text: str | None) -> str | None:
    token = re.sub(r"(?i)^bearer\s+", "", (text or "").strip().strip("\"'"))
    if not re.fullmatch(r"[!-~]*", token):
        raise SettingsError("the token has spaces, several lines, or characters outside ASCII")
    return token or None
