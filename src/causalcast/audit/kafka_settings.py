"""The settings of a login to Kafka, in the dialects of Java's client and of librdkafka.

The audit of a topic uses librdkafka, and Spark uses Java's client. Each function takes either dialect, and translates
user and password, and certificates in PEM. Any other setting goes to the client as it is. No error quotes a value.
"""

import os
import re
import textwrap
from collections.abc import Mapping
from typing import Any, Final

from causalcast.audit.errors import InputUnusable
from causalcast.support.decoding import NOT_UTF8, UndecodableError, read_text

_JAAS: Final = "sasl.jaas.config"
_JAAS_OPTION: Final = re.compile(r"""(\w+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s;]+))""")
_HOST_CHECK: Final = "ssl.endpoint.identification.algorithm"
_AS_TEXT: Final = {
    "ssl.truststore.certificates": "ssl.ca.pem",
    "ssl.keystore.certificate.chain": "ssl.certificate.pem",
    "ssl.keystore.key": "ssl.key.pem",
}
"""From Java's name to librdkafka's, for the settings that hold PEM itself."""
_PEM_ON_ONE_LINE: Final = re.compile(r"(-----BEGIN [A-Z\d ]+-----)([A-Za-z\d+/= \t]+)(-----END [A-Z\d ]+-----)\s*")
_NO_LOGIN: Final = re.compile(
    r"(key|value)\.(de)?serializer|schema\.registry\..*|basic\.auth\..*|ssl\.(enabled\.)?protocols?"
)
"""Settings that Java's files usually have, that librdkafka refuses, and that a login does not need."""


def for_librdkafka(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings in librdkafka's dialect. Raises `InputUnusable` for a login that only Java's client has."""
    settings = {name: value for name, value in _with_lines(given).items() if not _NO_LOGIN.fullmatch(name)}
    if _JAAS in settings:
        found = _JAAS_OPTION.findall(settings.pop(_JAAS))
        login = {name: re.sub(r"\\(.)", r"\1", "".join(values)) for name, *values in found}
        if not {"username", "password"} <= login.keys():
            raise InputUnusable(f"{_JAAS} has no username and password: give librdkafka's settings for this login")
        settings = {"sasl.username": login["username"], "sasl.password": login["password"]} | settings
    if settings.pop("ssl.truststore.type", None) != "PEM" and "ssl.truststore.location" in settings:
        raise InputUnusable("only Java reads this ssl.truststore.location: export it as PEM, and give ssl.ca.location")
    if "ssl.truststore.location" in settings:
        settings["ssl.ca.location"] = settings.pop("ssl.truststore.location")
    # OpenSSL says only "BIO lib" of an absent file. With `probe`, librdkafka looks in the system's usual places.
    if (authority := settings.get("ssl.ca.location", "probe")) != "probe" and not os.path.exists(authority):
        raise InputUnusable("the file of the CA does not exist: correct ssl.ca.location or ssl.truststore.location")
    if settings.pop("ssl.keystore.type", None) == "PEM" and "ssl.keystore.location" in settings:
        settings["ssl.certificate.location"] = settings["ssl.key.location"] = settings.pop("ssl.keystore.location")
    if settings.get(_HOST_CHECK) == "":
        settings[_HOST_CHECK] = "none"
    return {_AS_TEXT.get(name, name): value for name, value in settings.items()}


def for_java(given: Mapping[str, str]) -> dict[str, str]:
    """Return settings in Java's dialect. Raises `InputUnusable` if a file of PEM cannot be read."""
    settings = _with_lines(given)
    if "sasl.mechanisms" in settings:
        settings["sasl.mechanism"] = settings.pop("sasl.mechanisms")
    if "security.protocol" in settings:
        settings["security.protocol"] = settings["security.protocol"].upper()
    if "sasl.username" in settings:
        module = "scram.Scram" if settings.get("sasl.mechanism", "").startswith("SCRAM") else "plain.Plain"
        user, password = (
            re.sub(r'["\\]', r"\\\g<0>", settings.pop(f"sasl.{name}", "")) for name in ("username", "password")
        )
        login = (
            f'org.apache.kafka.common.security.{module}LoginModule required username="{user}" password="{password}";'
        )
        settings.setdefault(_JAAS, login)
    for of_java, as_text in _AS_TEXT.items():
        as_file = as_text.replace(".pem", ".location")
        if as_text in settings or as_file in settings:
            settings[of_java] = settings.pop(as_text, "") or _text_of(as_file, settings.pop(as_file))
            settings[f"ssl.{of_java.split('.')[1]}.type"] = "PEM"
    if settings.get(_HOST_CHECK) == "none":
        settings[_HOST_CHECK] = ""
    return settings


def _with_lines(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings whose PEM has its line ends. A file of settings has them escaped, or has lost them."""
    settings = dict(given)
    for name in settings.keys() & {*_AS_TEXT, *_AS_TEXT.values()}:
        settings[name] = _PEM_ON_ONE_LINE.sub(_in_lines, settings[name].replace("\\n", "\n"))
    return settings


def _in_lines(pem: re.Match[str]) -> str:
    return "\n".join([pem[1], *textwrap.wrap("".join(pem[2].split()), width=64), pem[3], ""])


def _text_of(setting: str, path: str) -> str:
    try:
        return read_text(path)
    except (OSError, UndecodableError) as error:
        raise InputUnusable(f"{setting} is no file of PEM: {getattr(error, 'strerror', NOT_UTF8)}") from None
