"""This module brings what earlier releases of the broker have stored into today's form. It runs only at a start.

`storage` calls `upgrade_file` within its first transaction, and `server` calls `find_own` once the journal is replayed.
"""

import sqlite3

import msgspec
from msgspec.structs import replace

from causalcast.mqtt.messages import HERE, UP, encode
from causalcast.mqtt.packets import SubscriptionOptions
from causalcast.mqtt.retained import LINK_TOPICS, RetainedMessages


def upgrade_file(database: sqlite3.Connection) -> None:
    """Turn format 1 into 2. There a session's record had its subscriptions, so each save wrote them all."""
    database.execute("CREATE TABLE subscriptions (session, filter, options, PRIMARY KEY (session, filter))")
    database.execute("ALTER TABLE deliveries ADD COLUMN identifiers DEFAULT x''")
    for row, state in database.execute("SELECT * FROM sessions").fetchall():
        *head, subscriptions, received, position = msgspec.msgpack.decode(state)
        database.execute("REPLACE INTO sessions VALUES (?, ?)", (row, encode((*head, received, position))))
        for pattern, byte in dict(subscriptions).items():
            options = encode(SubscriptionOptions.decode(byte))
            database.execute("INSERT INTO subscriptions VALUES (?, ?, ?)", (row, pattern, options))
    database.execute("PRAGMA user_version = 2")


def find_own(retained: RetainedMessages, *, is_leaf: bool) -> None:
    """Mark the values of releases up to 0.8.0 that no other node can have sent. This takes O(topics)."""
    reaches = (HERE, UP) if is_leaf else (HERE,)
    for each in retained.of_unknown_origin():
        if each.reach in reaches:
            retained.amend(replace(each, is_own=not each.topic.startswith(LINK_TOPICS)))
