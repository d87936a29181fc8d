"""The commands to publish messages and to subscribe to channels."""

from typing import Final

from causalcast.store.data.operations import Publish
from causalcast.store.engine.client import Client
from causalcast.store.engine.notifications.pubsub import CHANNEL, PATTERN, SHARD
from causalcast.store.patterns import matcher
from causalcast.store.resp import Arguments, Push, Reply, Several, flat
from causalcast.store.table import NO_KEYS, command

_FLAGS: Final = "pubsub noscript"


def _confirmation(client: Client, args: Arguments, kind: int, channel: bytes | None) -> Push:
    channels, patterns, shards = map(len, client.subscriptions)
    return Push([args[0].lower(), channel, shards if kind == SHARD else channels + patterns])


def _confirmed(client: Client, confirmations: Several) -> Several:
    if client.engine.homes.directory.exact_home:  # the home counts the receivers of a message
        client.engine.announcements.tell_subscribers()
    if client.muted:
        client.push(confirmations)  # CLIENT REPLY does not silence these
    return confirmations


@command("subscribe", -2, _FLAGS, NO_KEYS, kind=CHANNEL)
@command("psubscribe", -2, _FLAGS, NO_KEYS, kind=PATTERN)
@command("ssubscribe", -2, _FLAGS, NO_KEYS, kind=SHARD)
def _subscribe(client: Client, args: Arguments, kind: int) -> Reply:
    if kind == PATTERN:
        for pattern in args[1:]:
            matcher(pattern)  # a bad one is refused now, not when a message comes
    replies = Several()
    for channel in args[1:]:
        client.engine.pubsub.subscribe(client, kind, channel)
        replies.append(_confirmation(client, args, kind, channel))
    return _confirmed(client, replies)


@command("unsubscribe", -1, _FLAGS, NO_KEYS, kind=CHANNEL)
@command("punsubscribe", -1, _FLAGS, NO_KEYS, kind=PATTERN)
@command("sunsubscribe", -1, _FLAGS, NO_KEYS, kind=SHARD)
def _unsubscribe(client: Client, args: Arguments, kind: int) -> Reply:
    replies = Several()
    for channel in args[1:] or list(client.subscriptions[kind]):
        client.engine.pubsub.unsubscribe(client, kind, channel)
        replies.append(_confirmation(client, args, kind, channel))
    return _confirmed(client, replies or Several([_confirmation(client, args, kind, None)]))


@command("publish", 3, "pubsub fast may_replicate", NO_KEYS, sharded=False)
@command("spublish", 3, "pubsub fast may_replicate", NO_KEYS, sharded=True)
def _publish(client: Client, args: Arguments, sharded: bool) -> Reply:
    pubsub = client.engine.pubsub
    publish = Publish(args[1], args[2], sharded)
    return pubsub.publish(publish) + pubsub.receivers_elsewhere(publish)


@command("pubsub|channels", -2, "pubsub", NO_KEYS, kind=CHANNEL)
@command("pubsub|shardchannels", -2, "pubsub", NO_KEYS, kind=SHARD)
def _channels(client: Client, args: Arguments, kind: int) -> Reply:
    return list(filter(matcher(args[2] if args[2:] else b"*"), client.engine.pubsub.channels(kind)))


@command("pubsub|numsub", -2, "pubsub", NO_KEYS, kind=CHANNEL)
@command("pubsub|shardnumsub", -2, "pubsub", NO_KEYS, kind=SHARD)
def _numsub(client: Client, args: Arguments, kind: int) -> Reply:
    return flat(zip(args[2:], client.engine.pubsub.counts(kind, args[2:]), strict=True))


@command("pubsub|numpat", 2, "pubsub", NO_KEYS)
def _numpat(client: Client, _args: Arguments) -> Reply:
    return len(client.engine.pubsub.channels(PATTERN))
