"""A node's prefix is added to the topics that leave it, and removed from those that come in.

This happens at the border between the broker and the tree. So sessions, retained messages, wills, the ACL and the rules
of reach all have the names that the node's clients use, and only broadcasts have the prefix.

Sessions survive a change of the prefix, but a site that returns to a former prefix may receive some messages again.
Messages without the prefix reach neither the site's link nor its disk, except in these cases:

- The tree is routed, or a node below the site has no prefix or an unrelated one. The site then receives everything.
- A message travels up from a node below the site.
- A publisher does not know the prefix yet, because one of the two nodes is new or was partitioned.
"""

from msgspec.structs import replace

from causalcast.mqtt.messages import HERE, MqttPublication, NodeMessage, RetainedCopied


def with_prefix(message: NodeMessage, prefix: bytes) -> NodeMessage:
    """Return a message of this node as the tree is to have it."""
    if prefix and isinstance(message, MqttPublication):
        return _added(message, prefix)
    if prefix and isinstance(message, RetainedCopied):
        return replace(message, publications=[_added(each, prefix) for each in message.publications])
    return message


def without_prefix(message: NodeMessage | None, prefix: bytes) -> NodeMessage | None:
    """Return what comes in of a broadcast, if anything does. This undoes `with_prefix`."""
    if prefix and isinstance(message, MqttPublication):
        return _removed(message, prefix)
    if prefix and isinstance(message, RetainedCopied):
        publications = (_removed(each, prefix) for each in message.publications)
        return replace(message, publications=[each for each in publications if each is not None])
    return message


def _added(publication: MqttPublication, prefix: bytes) -> MqttPublication:
    return publication if publication.reach == HERE else replace(publication, topic=prefix + publication.topic)


def _removed(publication: MqttPublication, prefix: bytes) -> MqttPublication | None:
    if publication.reach == HERE:
        return publication
    topic = publication.topic
    return replace(publication, topic=topic[len(prefix) :]) if topic.startswith(prefix) and topic != prefix else None
