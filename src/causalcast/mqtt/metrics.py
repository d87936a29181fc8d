"""Prometheus metrics of the MQTT broker. Needs the extra `metrics`."""

from collections.abc import Iterator
from typing import Final, override

from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from causalcast.mqtt.server import MqttServer

_INCIDENTS: Final = {
    "sessions_ended": "Sessions that the node has ended, after a gap, at a limit, or through a step of its clock.",
    "dropped": "Messages dropped at a limit of a client, the tree or the retained values, without ending a session.",
    "expired": "Messages that had expired when they came from another node.",
    "stale": "Messages with QoS 0 that were dropped, since their age was above --mqtt-qos0-max-age, or unknown.",
    "refusals": "Connections, subscriptions and publications that were refused.",
    "dropouts": "Connections that were ended by a takeover of their session, or by an expired keep-alive.",
    "failed_saves": "Attempts to write the journal or the sessions that have failed.",
}


class MqttCollector(Collector):
    """The metrics of one server. It reads only single numbers, so any thread may scrape it."""

    def __init__(self, server: MqttServer) -> None:
        self._server = server

    @override
    def collect(self) -> Iterator[Metric]:
        """Yield one family for each metric."""
        broker = self._server.broker
        for kind, text in _INCIDENTS.items():
            yield CounterMetricFamily(f"causalcast_mqtt_{kind}", text, self._server.incidents[kind])
        for name, text, value in (
            ("clients", "Connected clients.", len(self._server.listener.clients)),
            ("sessions", "Sessions, including those of offline clients.", len(broker.sessions)),
            ("subscriptions", "Subscriptions of all sessions.", broker.subscriptions),
            ("backlog_bytes", "Memory of the messages that clients have not acknowledged.", broker.ledger.size),
            ("retained_bytes", "Memory of the retained messages.", broker.retained.size),
        ):
            yield GaugeMetricFamily(f"causalcast_mqtt_{name}", text, value)
