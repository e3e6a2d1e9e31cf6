"""Failure detection: tells a node that hangs or is cut off from one that is slow or distant.

A late response proves nothing, and sending the call to a second node would double the load of a slow cluster. So the client
probes the node instead, and leaves it only if it does not respond with a leader while another node does.
"""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ._waiting import now

_PATIENCE_MIN_SECONDS, _PATIENCE_MAX_SECONDS = 0.2, 3
# A probe needs up to this many round trips, for a new connection with TLS.
_ROUND_TRIPS = 4
#: A probe waits behind the request's own upload, so it starts only when even a link of this rate has sent the body.
SLOW_UPLOAD_BYTES_PER_SECOND = 16_000


@dataclass(slots=True)
class _Node:
    #: How long a response may take before the node is probed, and how long the probe may take.
    patience: float = _PATIENCE_MIN_SECONDS
    heard_at: float = -math.inf
    found_silent_at: float = -math.inf


class SilenceDetector:
    def __init__(self, endpoints: list[str]) -> None:
        self._nodes = {endpoint: _Node() for endpoint in endpoints}
        # One caller probes for all. A time cannot stay set after a fork, as a flag could.
        self._probes_until = -math.inf

    def patience(self, endpoint: str) -> float:
        """Returns the time after which a silent node is suspect. It is infinite if there is no other node."""
        return self._nodes[endpoint].patience if len(self._nodes) > 1 else math.inf

    def heard(self, endpoint: str, response_time: float | None) -> None:
        """Records a response from a node that has a leader. The time is `None` if the node was meant to hold the request."""
        node = self._nodes[endpoint]
        node.heard_at = now()
        if response_time is not None:
            # One slow response, as during an election, says little about the distance.
            node.patience = min(_patience_for(response_time), 2 * node.patience)

    def probed(self, endpoint: str, response_time: float) -> None:
        """Records the response to a probe, which a node gives without waiting for anything."""
        node = self._nodes[endpoint]
        node.heard_at, node.patience = now(), _patience_for(response_time)

    async def is_silent(self, endpoint: str, since: float, probe: Callable[[str, float], Awaitable[bool]]) -> bool:
        """Returns whether a call should leave the node that it was sent to at the time `since`."""
        node, started = self._nodes[endpoint], now()
        if node.found_silent_at > since:
            return True
        if started - node.heard_at < node.patience or started < self._probes_until:
            return False

        try:
            if await self._responds(endpoint, probe):
                return False
            for other in self._nodes:
                if other != endpoint and node.heard_at < started and await self._responds(other, probe):
                    node.found_silent_at = now()
                    return True
            return False
        finally:
            self._probes_until = -math.inf

    async def _responds(self, endpoint: str, probe: Callable[[str, float], Awaitable[bool]]) -> bool:
        node, started = self._nodes[endpoint], now()
        self._probes_until = started + 2 * node.patience
        if await probe(endpoint, node.patience):
            self.probed(endpoint, now() - started)
            return True

        # The node may only be distant, so it gets more time until it has responded.
        if now() - started >= node.patience:
            node.patience = min(2 * node.patience, _PATIENCE_MAX_SECONDS)
        return False


def _patience_for(response_time: float) -> float:
    return min(_PATIENCE_MIN_SECONDS + _ROUND_TRIPS * response_time, _PATIENCE_MAX_SECONDS)
