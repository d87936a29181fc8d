"""Requests and replies on a bus. `protocols.handover` has the rule by which a request is read at most once.

| Module | Its job |
|---|---|
| `frames` | has the messages between callers and responders |
| `responder` | is the `Service` that an application iterates |
| `caller` | knows the responders of one topic, and chooses one for each request |
| `callers` | keeps the callers of a bus, and counts their requests |
| `carrier` | takes a frame to its own process, over a direct link, or through the service's topic |
| `direct` | sends frames point to point over the links of TCB |
| `sync` | has the blocking counterparts |

All frames of a service belong to one reserved topic. A responder publishes an *offer* when it starts, after a gap, and
when a caller asks. It publishes a *withdrawal* when it stops. Nothing is sent while no request waits.
"""
