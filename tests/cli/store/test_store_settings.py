"""The store takes settings as people and platforms give them, and shows no password."""

import hashlib
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from causalcast import CausalcastError
from causalcast.cli.common.passwords import without_passwords
from causalcast.store import compiled
from causalcast.support.printable import logger_named
from tests.cli.in_process import invoke


@pytest.fixture
def started(tmp_path, monkeypatch):
    """Run `causalcast store paris` up to where it would serve; gives its result, and what the site was given."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))

    def start(*flags, **files):
        for name, text in files.items():
            Path(name).touch(0o600)
            Path(name).write_text(text)
        with mock.patch("causalcast.store.server.server.SiteServer") as server, mock.patch("gc.set_threshold"):
            server().serve = serve = mock.AsyncMock(side_effect=CausalcastError("served"))
            done = invoke("store", "paris", *flags)
        if not serve.called:
            assert (done.returncode, done.stderr.count("\n")) == (2, 1)
            return done.stderr
        open_group, config, users = server.call_args.args[:3]
        return open_group.keywords | config.texts() | {"clients": serve.call_args.args, "users": users}

    return start


def test_the_variables_of_a_kubernetes_service_and_empty_values_are_no_settings(started, monkeypatch):
    monkeypatch.setenv("CAUSALCAST_PORT", "tcp://10.0.0.7:6379")
    monkeypatch.setenv("CAUSALCAST_PORT_6379_TCP", "tcp://10.0.0.7:6379")
    monkeypatch.setenv("CAUSALCAST_ACL_FILE", " ")
    site = started("--config=site", site='journal = ""\njoin = [""]\nmaxmemory = ""\nport = 7000\nhome = []')
    assert (site["journal"], site["join"], site["clients"][1]) == (Path.cwd() / "paris.journal", (), 7000)


@pytest.mark.parametrize("flag", ["--journal=", "--password-file=", "--secret-file=", "--config=site"])
def test_a_file_that_is_named_by_nothing_or_by_false_is_refused(started, flag):
    assert "leave" in started(flag, site="journal = false")


def test_a_tilde_is_the_home_folder_unless_a_journal_lies_under_that_name(started, tmp_path, monkeypatch):
    assert started("--journal=~/j")["journal"] == tmp_path / "home/j"
    assert started("--config=site", site='journal = "~/j"')["journal"] == tmp_path / "home/j"
    monkeypatch.setenv("CAUSALCAST_JOURNAL", "~/j")
    assert started()["journal"] == tmp_path / "home/j"
    (tmp_path / "~").mkdir()
    (tmp_path / "~/j").touch()
    assert started()["journal"] == Path("~/j")


REDIS_CONF = """
# comment
bind 127.0.0.1 10.0.0.7 -::1
port 7000
daemonize yes
dir /nowhere/redis
dbfilename dump.rdb
appendonly yes
appendfsync always
maxmemory 1gb
include mor*
requirepass "a b\\x21"
user app on >pw ~app:* +@read +cluster|info
notify-keyspace-events ""
"""


def test_a_redis_conf_gives_what_the_store_supports_and_the_rest_is_listed(started, caplog):
    site = started("--config=conf", "--set=timeout=7", conf=REDIS_CONF, more="MAXMEMORY 2gb\ntimeout 5\nmaxclients 9")
    assert site["clients"] == ("10.0.0.7", 7000, None)
    assert (site["journal"], site["durability"]) == (Path("/nowhere/redis/causalcast.journal"), "every-message")
    assert (site["maxmemory"], site["timeout"], site["maxclients"]) == (str(2 * 2**30), "7", "9")
    assert site["users"].log_in(b"default", b"a b!", "10.0.0.8:1").unrestricted
    assert not site["users"].log_in(b"app", b"pw", "10.0.0.8:1").unrestricted
    assert "no effect here: bind 127.0.0.1, daemonize, dbfilename\n" in caplog.text


@pytest.mark.parametrize("line", ['rename-command FLUSHALL ""', "RENAME-COMMAND flushall b840fc02"])
def test_a_renamed_command_is_refused_with_a_rule_that_forbids_it(started, line):
    error = started("--config=conf", conf="include more", more=line)
    assert "rename-command is not supported" in error
    assert "b840fc02" not in error
    rule = error.split("`")[1]
    assert not started("--config=conf", conf=rule)["users"].log_in(b"default", b"PASSWORD", "10.0.0.8:1").unrestricted


def test_a_flag_or_a_variable_gives_a_journal_to_a_redis_conf_without_persistence(started, monkeypatch):
    assert started("--config=conf", "--journal=j", conf='save ""')["journal"] == Path("j")
    monkeypatch.setenv("CAUSALCAST_JOURNAL", "k")
    assert started("--config=conf")["journal"] == Path("k")
    assert started("--no-journal")["journal"] is None


def test_a_redis_that_served_only_a_unix_socket_becomes_a_site_without_a_port(started):
    site = started("--config=conf", conf="port 0\ndir /run/redis\nunixsocket redis.sock\nunixsocketperm 770")
    assert (site["clients"][1], site["unixsocket"], site["unixsocketperm"]) == (None, "/run/redis/redis.sock", "770")


@pytest.mark.parametrize(("granted", "limit"), [("30000", "30000"), ("10", "1000" if compiled.in_use() else "10000")])
def test_a_script_gets_at_least_the_time_that_redis_granted_it(started, granted, limit):
    site = started("--config=conf", conf=f"lua-time-limit {granted}")
    assert (site["busy-reply-threshold"], site["script-time-limit"]) == (granted, limit)


def test_a_setting_without_effect_is_named_once(started, caplog):
    site = started(*(f"--set=hash-max-listpack-entries={each}" for each in (5, 6)), "--set=tcp-keepalive=30")
    assert site["hash-max-listpack-entries"] == "6"
    assert caplog.messages == ["these settings are remembered, but have no effect here: hash-max-listpack-entries"]


@pytest.mark.parametrize(
    ("text", "journaled"),
    [("port 1", True), ("save 60 1", True), ('save ""', False), ('save ""\nappendonly yes # keep it', True)],
)
def test_a_redis_that_kept_its_data_becomes_a_site_that_does(started, text, journaled):
    assert (started("--config=conf", conf=text)["journal"] is not None) == journaled


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("include conf", "or itself"), ("include gone", "No such file"), ("port many", "port in conf"),
        ('requirepass "hunter2', "line 1"), ("port 1\nhunter2", "line 2"), ("maxclients lots", "maxclients"),
        ("bind *\nprotected-mode no", "no password"), ("tls-port 1\ntls-cert-file c", "tls-ca-cert-file"),
        ("tls-port 1\ntls-cert-file c\ntls-auth-clients no", "cannot use c"), ("user app >my hunter2", "user 'app'"),
        ("requirepass hunter2 # change me", "line 1: requirepass takes one"), ("requirepass my hunter2", "in quotes"),
        ("dir /data # the large disk", "dir takes one"),
        ("tls-port 1\ntls-cert-file c\ntls-auth-clients yes # always", "tls-ca-cert-file"),
        ("tls-port 1\ntls-cert-file c\ntls-auth-clients yes#always", "tls-ca-cert-file"),
        ("user app on >hunter2 # the shop", "user 'app'"),
    ],
)  # fmt: skip
def test_a_redis_conf_that_cannot_be_used_is_one_line(started, text, said):
    assert said in (line := started("--config=conf", conf=text))
    assert "hunter2" not in line


@pytest.mark.sampled(6)
@pytest.mark.parametrize(
    "line",
    [
        "bind 127.0.0.1", 'save ""', "port 7000", "maxmemory 1gb", "appendfsync always", "timeout 5", "include mor*",
        "notify-keyspace-events 'Ex'", "appendonly yes",
    ],
)  # fmt: skip
@pytest.mark.parametrize("comment", [" # don't", "\t#x"])
def test_a_comment_behind_a_value_is_no_part_of_it_and_is_named(started, caplog, line, comment):
    plain = started("--config=conf", conf=line, more="maxclients 9")
    assert "begins a comment" not in caplog.text
    assert started("--config=conf", conf=line + comment) | {"users": None} == plain | {"users": None}
    assert f"the # behind {line.split()[0]} begins a comment" in caplog.text


def test_a_hash_sign_that_is_quoted_or_within_a_value_or_begins_a_hash_stays(started, caplog):
    digest = hashlib.sha256(b"pw").hexdigest()
    site = started("--config=conf", conf=f'requirepass #a#b\ndir "/my #1"\nuser app on #{digest} +get')
    assert site["journal"] == Path("/my #1/causalcast.journal")
    assert site["users"].log_in(b"default", b"#a#b", "10.0.0.8:1").unrestricted
    assert not site["users"].log_in(b"app", b"pw", "10.0.0.8:1").unrestricted
    assert "comment" not in caplog.text


def test_a_journal_that_a_commented_save_has_once_made_stays_in_use(started, caplog):
    Path("causalcast.journal").touch()
    assert started("--config=conf", conf='save "" # none')["journal"] == Path("causalcast.journal")
    assert "stays in use" in caplog.text


def test_a_redis_conf_with_a_password_must_be_private(started):
    Path("open").write_text("requirepass hunter2")
    Path("open").chmod(0o644)
    assert "chmod 600 open" in started("--config=conf", conf="include open")


@pytest.mark.parametrize(
    "words",
    [
        "redis://:hunter2@host", "redis://hunter2@host", "rediss://app:hun/ter2@host", "redis://:hun@ter2#x@host:1/0",
        "app:hunter2@host", "redis:/:hunter2@host", "redis://host?password=hunter2", "--sight=redis://:hunter2@host",
        "--set=requirepass=hunter2", "--set masterauth=hunter2", "--port redis://:hun\\ter2@host",
        "x redis://:hunter2@host",
    ],
)  # fmt: skip
def test_no_refusal_shows_a_password(started, words):
    line = started(*words.split())
    assert "hun" not in line
    assert "ter2" not in line


def test_other_urls_stay_readable():
    for url in ("abfss://logs@account.example/day", "s3://bucket/a@b", "redis://host:6379/0"):
        assert without_passwords(f"{url} is empty", [url]) == f"{url} is empty"


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process change it")
def test_a_password_leaves_the_command_line_that_other_users_see():
    program = (
        "import sys; from causalcast.cli.common.passwords import hide_from_ps; hide_from_ps(sys.argv);"
        "print(open('/proc/self/cmdline').read().split(chr(0))[3], sys.argv[1])"
    )
    said = subprocess.check_output([sys.executable, "-c", program, "redis://app:hunter2@host"], text=True)
    assert said == "redis://app:*******@host redis://app:hunter2@host\n"


def test_control_characters_reach_neither_a_log_nor_a_terminal(started, caplog):
    logger_named("causalcast").warning("%s: 100%% of %s", "a\nforged", "é\x1b[2J\x9b\u202e")
    assert caplog.messages == [r"a\nforged: 100% of é\x1b[2J\x9b\u202e"]
    assert "\x1b" not in started("--password-file=\x1b[2J")


def test_the_command_leaves_no_filter_on_the_logger():
    logger = logger_named("causalcast")
    before = logger.filters[:]
    assert invoke("store", "paris", "--place", "eu:*").returncode == 2
    assert logger.filters == before
