"""The address of a Kafka topic, as the command line and the functions take it."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, override

from causalcast.audit import kafka_settings
from causalcast.audit.errors import InputUnusable

SCHEME: Final = "kafka://"
_ADDRESS: Final = re.compile(rf"{SCHEME}([^/@\s]+)/([\w.-]+)", re.ASCII)


@dataclass(frozen=True, slots=True)
class KafkaTopic:
    """A topic, the brokers to ask for it, and the client's further `options`, which may hold a password."""

    servers: str
    topic: str
    options: Mapping[str, str] = field(default_factory=dict, repr=False)

    @classmethod
    def at(cls, address: str, options: Mapping[str, str] | None = None) -> KafkaTopic:
        """Return the topic at `kafka://HOST:PORT/TOPIC`. Raises `InputUnusable` for an address of another form."""
        if (found := _ADDRESS.fullmatch(address)) is None:
            without_password = address.rpartition("@")[2]
            raise InputUnusable(f"{without_password!r} is no Kafka topic: write {SCHEME}HOST:PORT/TOPIC")
        return cls(found[1], found[2], dict(options or {}))

    def for_spark(self) -> dict[str, str]:
        """Return the brokers and the options as those of Spark's connector."""
        settings = kafka_settings.for_java(self.options) | {"bootstrap.servers": self.servers}
        return {f"kafka.{name}": value for name, value in settings.items()}

    def for_librdkafka(self) -> dict[str, Any]:
        """Return the options as those of librdkafka."""
        return kafka_settings.for_librdkafka(self.options)

    @override
    def __str__(self) -> str:
        return f"{SCHEME}{self.servers}/{self.topic}"
