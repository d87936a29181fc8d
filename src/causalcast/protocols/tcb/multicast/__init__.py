"""This package is partial replication: every member gets the dot of a multicast, and only its recipients the payload.

The dot is an ordinary message whose payload is a `MulticastHeader`. The real payload travels beside it, from member to
member. So repair, evictions, the backlog and joins carry no such payload, and tags and stability are as without
multicasts.

The `layer` joins headers and payloads into events. It knows the `holders` of each topic, keeps `payloads` for others,
requests missing payloads (`wants`), and records the payloads that nobody has (`voids`). Source: ours. Nothing here is
sent or stored before the group's first `Hold`.

Sending: A multicast is a message whose topic begins with a zero byte and whose payload is a *header*: the CRC-32 of the
real payload, a count of void messages, and the recipients if they are named. `Payload` carries the real payload to the
recipients that get the sender's broadcasts. A member that has sent or received a payload keeps it until its message is
stable. The latest 32 MiB stay in memory, and older payloads go into pages that no joiner gets.

Receiving: Events pass through one queue. A header at the head of the queue waits if this member is a recipient and
lacks the payload. The header is then not taken, so it cannot become stable at any other member, and all members keep
their copies of the payload.

1. The member sends all others `Want`, with the next payloads that it lacks. All members answer for the first payload,
  and one member also answers for the rest.
2. A member keeps the latest `Want` of each other member. It answers again when the wanted payload arrives, or when
  the membership changes.
3. A member *denies* having a payload only if the origin has gone and no eviction is under way. The denial lists the
  members that its sender knows.
4. A payload is void when all other members have denied it, and each denial lists the same members that the asker
  knows. None of these members had the payload, and none accepts it from any other process. An older denial does not
  count: its sender may have been supplied since by a member that then crashed.
5. A *stream* is a held topic, or a topic with one set of named recipients. A sender that is a recipient counts the
  void messages of the stream in the header. If the message's past has a different number of void messages in that
  stream, the message is void too.

A header may also carry the payload *sealed*, which the application has encrypted. No `Payload` is sent then. A
recipient has its application open the sealed payloads in its queue, and sends `Want` only for one that it could not
open.

Holding: A role is *coming*, *holding*, *going* or none, and each member writes only its own. Payloads go to the
members with any of the first three roles.

1. A member that begins to hold a topic of which it has never heard announces *holding* at once. It fetches what
  concurrent first holders have sent.
2. Otherwise the member announces *coming*, and copies the rows from a holder over an RPC. For the last round it
  *pauses*: it passes on no message of the topic, and tells that holder, the *giver*, what it has passed on.
3. Once the giver has taken these messages, it sends the last rows and a *cut*. The cut has what the giver has taken,
  its void messages, and the topic's unstable payloads. Without these payloads, the new holder would deny a message
  that it has applied. A giver that has paused or lacks a payload refuses.
4. When the whole cut is delivered, and the giver is still a holder that is not being evicted, the member says
  *holding*. The events of the cut move to the head of its queue, and `Held` follows them.
5. If no holder is left, the coming member with the least name may start the topic with an empty state once all changes
  of members and roles are stable.
6. To drop or leave, a member says *going*. It completes the drop when a member that is *holding* has taken that dot.
  If there is no such member, it announces *holding* again.

A header is an event, `Skipped`. So consuming, journals and traces work as they do without multicast, and an
application that keeps vectors sees no gaps.

A missing payload delays all later events of its recipient. Letting concurrent events pass would gain little, since
the next message of any member that has consumed the header depends on it.

A new holder pauses the topic for the last round of its copy, and then consumes the giver's cut first. Buffering
instead would need events for messages that were acknowledged before they were applied. A header counts the void
messages that its sender knew, so no dot has to announce a void message.

Multicasting is a call of its own. If `broadcast` went to a topic's holders whenever there are any, a member that had
not yet heard of the holders would send the payload to everybody.
"""
