"""The constants of the wire format that the socket host and the simulator share."""

from typing import Final

import msgspec

FRAME_HEADER_BYTES: Final = 13
"""The size of the header before each encoded message: the frame's length (4), kind (1) and sequence number (8)."""

UNDECODABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""The exceptions that decoding malformed bytes can raise. msgspec does not wrap the errors for invalid UTF-8 and for
excessive nesting in its own exception.
"""
