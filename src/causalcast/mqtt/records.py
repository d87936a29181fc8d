"""Records are what a broker hands to its storage, and gets back after a restart."""

from typing import NamedTuple

import msgspec

from causalcast.mqtt.limits import WINDOW
from causalcast.mqtt.messages import MqttPublication
from causalcast.mqtt.packets import SubscriptionOptions, WillRequest


class SavedNode(msgspec.Struct):
    """Which node has written the file, and how far it was."""

    group: str = ""
    identity: str = ""
    counters: dict[str, int] = {}
    """By origin followed by the tree's topic, the counter of the last broadcast whose effects are saved."""
    lacks_retained: bool = True
    """Whether the node has had no complete copy of the retained messages since it was new or had a gap."""
    owes_retained: bool = False
    """Whether an ancestor waits for the retained messages that go up."""
    saves: int = 0
    window: int = WINDOW
    links: list[str] = []
    """The nodes that have a topic for the state of their link."""
    prefix: bytes = b""
    """The node's prefix. The broadcasts since the last save are repeated with it, whatever the settings say."""
    prefixes: list[bytes] = []
    """The prefixes that the node has been told, the latest last."""
    started_at: str = ""
    """The address of the node's last start."""
    accepted_at: str = ""
    """The address at which the tree has last accepted the node, or to which an operator has moved its journal."""


class SavedSession(msgspec.Struct, array_like=True):
    """The attributes of an `MqttSession` that are saved, without its subscriptions and deliveries."""

    name: str
    expiry_s: int
    left_at: float | None
    will: WillRequest | None
    received: set[int]
    position: int
    user: str | None = None


class SavedWill(msgspec.Struct, array_like=True):
    """The will of a clean session, if it is not retained."""

    name: str
    user: str | None
    will: WillRequest
    connected_ns: int


class UnsentBroadcast(msgspec.Struct, array_like=True):
    """A publication that the tree has refused together with the journal of `origin`."""

    origin: str
    topic: str
    payload: bytes


class SavedDelivery(NamedTuple):
    """An `MqttDelivery`, with the key of its message."""

    message: int
    qos: int
    retain: bool
    stage: int
    identifiers: bytes


class BrokerRecords(msgspec.Struct):
    """The whole state of a broker, or its changes since the last save. There `None` deletes a record."""

    node: SavedNode
    sessions: dict[int, SavedSession | None] = {}
    """Deleting a session deletes its subscriptions and deliveries."""
    subscriptions: dict[tuple[int, bytes], SubscriptionOptions | None] = {}
    """By session and filter."""
    deliveries: dict[tuple[int, int], SavedDelivery | None] = {}
    """By session and position."""
    messages: dict[int, MqttPublication | None] = {}
    retained: dict[bytes, MqttPublication | None] = {}
    """By topic, in the order of arrival."""
    amended: list[MqttPublication] = []
    """Retained values that replace their records in place. Only changes have them."""
    wills: dict[int, SavedWill | None] = {}
    unsent: dict[int, UnsentBroadcast | None] = {}
    """In the order in which they were published."""
