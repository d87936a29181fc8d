"""The packets of an MQTT client, built without the product's code, for tests and as the fuzzer's first inputs."""


def field(data: bytes) -> bytes:
    """Return a string or binary field."""
    return len(data).to_bytes(2) + data


def _length(number: int) -> bytes:
    digits = [number >> shift & 127 for shift in range(0, max(number.bit_length(), 1), 7)]
    return bytes([*(digit | 128 for digit in digits[:-1]), digits[-1]])


def framed(first: int, body: bytes = b"") -> bytes:
    """Return the packet with this first byte."""
    return bytes([first]) + _length(len(body)) + body


def _block(properties: bytes | None) -> bytes:
    return b"" if properties is None else _length(len(properties)) + properties


def connect(  # noqa: PLR0913 - the fields of the packet
    name: str,
    *,
    clean: bool = False,
    keep_alive: int = 0,
    will: tuple[bytes, bytes] | None = None,
    user: bytes = b"user",
    password: bytes | None = None,
    is_bridge: bool = False,
    properties: bytes | None = None,
    will_properties: bytes = b"",
    will_retain: bool = True,
) -> bytes:
    """Return CONNECT. Here and below, `properties` make it a packet of MQTT 5. A will has QoS 1."""
    flags = clean << 1 | (will_retain << 5 | 0b1100 if will else 0) | (0 if password is None else 0b11000000)
    body = field(b"MQTT") + bytes([is_bridge << 7 | (4 if properties is None else 5), flags]) + keep_alive.to_bytes(2)
    body += _block(properties) + field(name.encode())
    if will:
        body += _block(None if properties is None else will_properties) + field(will[0]) + field(will[1])
    return framed(0x10, body if password is None else body + field(user) + field(password))


def publish(
    topic: bytes,
    payload: bytes,
    qos: int = 1,
    number: int = 1,
    *,
    retain: bool = False,
    properties: bytes | None = None,
) -> bytes:
    """Return PUBLISH."""
    head = field(topic) + (number.to_bytes(2) if qos else b"") + _block(properties)
    return framed(0x30 | qos << 1 | retain, head + payload)


def subscribe(*patterns: bytes, options: int = 2, properties: bytes | None = None) -> bytes:
    """Return SUBSCRIBE."""
    return framed(0x82, b"\0\1" + _block(properties) + b"".join(field(each) + bytes([options]) for each in patterns))


def unsubscribe(pattern: bytes, properties: bytes | None = None) -> bytes:
    """Return UNSUBSCRIBE."""
    return framed(0xA2, b"\0\1" + _block(properties) + field(pattern))
