"""Back ends that let the workers of a WebSocket service reach each other over a bus, without a broker.

`channels` has a channel layer for Django Channels, and `socketio` client managers for python-socketio. Each needs the
extra of its name. Both stand on `process_bus`.
"""
