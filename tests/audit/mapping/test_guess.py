"""The guess gives the findings of the true mapping, or says what it doubts and gives no verdict."""

import itertools
import json
import pickle
import re
import tomllib
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from benchmarks.log_envelopes import ENVELOPES, LoggedLine, plain, write_files
from benchmarks.log_guesses import KNOWN_WORDINGS, outcome
from benchmarks.queue_runs import simulate
from causalcast.audit import InputUnusable
from causalcast.audit.mapping.guess.kinds import LineKind, pattern_for
from causalcast.audit.mapping.guess.offer import guess_for, guess_for_rows
from causalcast.audit.mapping.patterns import service_of
from tests.audit.internals import run_command
from tests.audit.local import run_audit
from tests.audit.mapping.applications import APPLICATIONS, START
from tests.effort import examples


def logs(folder, life, number: int = 40):
    """Write the lines that `life` gives for each message, as a pod and a text, a tenth of a second apart."""
    lines = [
        LoggedLine(pod, START + n * 5000 + step * 100, text)
        for n in range(number)
        for step, (pod, text) in enumerate(life(n))
    ]
    return write_files(folder, plain([line._replace(text=f"{line.iso} {line.text}") for line in lines]))


def guessed(folder):
    texts = []
    result = run_audit(folder, mapping="guess", on_guess=texts.append)
    return result, tomllib.loads(texts[0])


def assert_that_the_saved_proposal_finds_one_loss(folder, number: int = 40) -> None:
    mapping = tomllib.loads(guess_for([str(folder)]).text)
    result = run_audit(folder, mapping=mapping | {"options": {"grace": 0}})
    assert (result.messages, result.deliveries, result.counts) == (number, number - 1, {"lost": 1})


@pytest.mark.sampled(1)
@pytest.mark.parametrize("wording", examples(gate=["spring", "pino"], full=KNOWN_WORDINGS))
def test_a_simulated_loss_is_found_in_any_words(wording: str) -> None:
    assert outcome(simulate(3, "burst"), KNOWN_WORDINGS[wording]) == "right"


@pytest.mark.parametrize("envelope", examples(gate=["kibana csv"], full=ENVELOPES))
@pytest.mark.parametrize("name", APPLICATIONS)
def test_each_application_is_recognised_in_any_envelope(tmp_path, name: str, envelope: str) -> None:
    log = APPLICATIONS[name].log

    def meaning(folder) -> tuple:
        tables = tomllib.loads(guess_for([str(folder)]).text)
        return tables.get("preset"), {*tables.get("events", ()), *tables.get("patterns", ())}, tables.get("promise")

    preset, events, _ = expected = meaning(write_files(tmp_path / "plain", plain(log)))

    assert meaning(write_files(tmp_path / "wrapped", ENVELOPES[envelope](log))) == expected
    assert preset == name or events in ({"published", "received", "acknowledged"}, {"broadcast", "deliver"})


def test_a_key_is_taken_for_a_promise_of_order(tmp_path) -> None:
    log, _, counts = APPLICATIONS["json"]

    assert guessed(write_files(tmp_path, plain(log)))[0].counts == counts


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "line", ['{{"msg": "{verb}", "topic": "{topic}", "id": "o{n}"}}', "INFO {verb} order o{n} {way} {topic}"]
)
def test_a_pipeline_gets_its_routes_and_a_drop_between_hops_is_found(tmp_path, line: str) -> None:
    def life(n):
        steps = [("api", "published", "raw"), (f"enrich-{n % 2}", "processed", "raw")]
        steps += [(f"enrich-{n % 2}", "published", "rich"), ("sink", "processed", "rich")] * (n != 20)
        ways = {"published": "to", "processed": "from"}
        return [(pod, line.format(verb=verb, topic=topic, n=n, way=ways[verb])) for pod, verb, topic in steps]

    result, mapping = guessed(logs(tmp_path, life))

    assert mapping["promise"]["routes"] == {"raw": {"enrich": "rich"}}
    assert [(each.receiver, each.message) for each in result.lost] == [("sink", "o20")]


def test_services_that_each_get_every_message_are_groups(tmp_path) -> None:
    def life(n):
        pods = [f"billing-7d9f8c6b5-{'xz'[n % 2]}2x4k", *([f"mail-{n % 3}"] * (n != 20))]
        return [("api", f"Published order {n}"), *((pod, f"Handled order {n}") for pod in pods)]

    result, _ = guessed(logs(tmp_path, life))

    assert [(each.receiver, each.message) for each in result.lost] == [("mail", "20")]


def test_replicas_that_each_get_every_message_are_a_broadcast_even_in_cut_logs(tmp_path) -> None:
    def life(n):
        sent = [("api", f"Published price {n}")] * (n > 0)
        return [*sent, *((f"cache-{k}", f"Applied price {n}") for k in range(3) if (n, k) != (20, 1))]

    result, mapping = guessed(logs(tmp_path, life))

    assert mapping["patterns"].keys() == {"broadcast", "deliver"}
    assert [(each.receiver, each.message) for each in result.lost] == [("cache-1", "20")]


def test_a_clients_settings_and_other_numbers_are_no_events(tmp_path) -> None:
    def life(n):
        settings_ = "ConsumerConfig values:\n\tsend.buffer.bytes = 131072\n\treceive.buffer.bytes = 65536"
        where = f"order o-{n} from partition 0 at offset {n}"
        lines = [settings_] * (n == 0) + [f"Received {where}", f"Processed {where}"] * (n not in (20, 21))
        return [("billing", text) for text in (*lines, f"Sent heartbeat {n * 7 % 40 + 100}")]

    result, mapping = guessed(logs(tmp_path, life))

    assert "published" not in mapping["patterns"]
    assert result.counts == {"lost": 2}


def test_topics_that_a_sentence_names_may_have_the_same_ids(tmp_path) -> None:
    def life(n):
        topics = ("orders", "refunds", "returns", "quotes")[: 3 if n == 20 else 4]
        return [
            ("w", f"{verb} a-{n} from {t} partition 0 offset {n}") for t in topics for verb in ("Billing", "Billed")
        ]

    result, _ = guessed(logs(tmp_path, life))

    assert [(each.topic, each.message) for each in result.lost] == [("quotes", "0/20")]


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("life", "doubt"),
    [
        (
            lambda n: [("w", f"Got job {n}"), ("w", f"Job {n} {'shelved' if n == 9 else 'done'}")],
            "end with 'Job shelved'",
        ),
        (lambda n: [("a", f"Tick x{n}"), ("b", f"Tock x{n}")], "may be a consumer's"),
        (lambda n: [("w", f"Widget w{n} polished")], "nothing shows"),
        (
            lambda n: [("w", f"{verb} {what}{n}") for what in ("job j", "the mail m") for verb in ("Got", "Done")],
            "other messages",
        ),
        (lambda n: [("w", f"Got job {n}"), ("w", f"Job {n} {'done' if n % 5 else 'shelved'}")], "no success"),
        (lambda n: [("a", f"Sent j{n}"), ("w", f"Done j{n}") if n % 9 else ("guard", f"Stale j{n}")], "no success"),
        (lambda n: [("a", f"Sent j{n}"), ("w", f"Got m{n}"), ("w", f"Done m{n}")], "share no id"),
        (lambda n: [("w", f"Got j{n}"), ("w", f"{'Retrying' if n == 9 else 'Done'} j{n}")], "set grace"),
        (lambda n: [("w", f"Done j{n} partition=0 offset={n ^ 1}")], 'set order = "partition"'),
    ],
)
def test_a_guess_in_doubt_says_what_to_choose_and_gives_no_pass(tmp_path, life, doubt: str) -> None:
    result, _ = guessed(logs(tmp_path, life))

    assert result.verdict == "inconclusive"
    assert doubt in result.queue.doubts[0]


def reading(n: int) -> dict:
    return {"room": ("attic", "cellar")[n % 2], "taken": f"2026-03-02 08:00:{n:02d}", "name": NAMES[n], "seq": 100 + n}


NAMES = [" ".join(words) for words in itertools.permutations(("RED", "MUG", "OLD", "GLASS", "BOX"), 3)]
ERRANDS = {7: "go to work", 20: "go to bed"}


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("sent", "handled"),
    [
        (lambda n: f"Record {n} produced", lambda n: f"Consumed key {n} and value {reading(n)}"),
        (lambda n: f"Record {n} produced", lambda n: f"Consumed key {n}: {NAMES[n]}"),
        (lambda n: f"Produced {reading(n)}", lambda n: f"Stored at {reading(n)['taken']}"),
        (lambda n: f"Produced {json.dumps(reading(n))}", lambda n: f"Stored {reading(n)}"),
        (lambda n: f"Sent {(NAMES[n], 'late')}", lambda n: f"Got {(NAMES[n], 'late')}"),
        (lambda n: f"Sent Order(ref=r{n}, name={NAMES[n]})", lambda n: f"Billed r{n}"),
        (lambda n: f"Sent pet {n} as {pickle.dumps(reading(n))}", lambda n: f"Listed pet {n}"),
        (lambda n: f"Sent k{n}", lambda n: f"Got k{n} topic=orders"),
        (lambda n: f"Sent k{n} {[ERRANDS.get(n, 'rest')]}", lambda n: f"Got k{n} {[ERRANDS.get(n, 'rest')]}"),
        (lambda n: f"Sent k{n} orders-{n % 3}@{n // 3}", lambda n: f"Billed k{n} orders-{n % 3}@{n // 3}"),
    ],
)
def test_whatever_follows_the_shared_value_a_loss_is_found(tmp_path, sent, handled) -> None:
    def life(n):
        library = [(pod, f"Transport linked up: <Transport at 0x7f39{pod}>") for pod in ("a", "b") if n == 0]
        return [*library, ("a", sent(n)), *[("b", handled(n))] * (n != 20)]

    result, _ = guessed(logs(tmp_path, life))

    assert (result.verdict, result.counts, result.deliveries) == ("fail", {"lost": 1}, 39)


def weather(n: int) -> dict:
    return {"heat": 20.5 + n % 7, "damp": 40.25 + n // 7}


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("sent", "handled"),
    [
        (lambda n: f"Sent: {NAMES[n]}", lambda n: f"Got on orders: {NAMES[n]}"),
        (lambda n: f"Sent [{NAMES[n]}] at offset [{n}]", lambda n: f"Got {json.dumps({'name': NAMES[n]})}"),
        (
            lambda n: f"Queued https://shop/{NAMES[n].replace(' ', '/')}",
            lambda n: f"Read https://shop/{NAMES[n].replace(' ', '/')} in 3 ms",
        ),
        (lambda n: f"Sent r{n} host=h{n % 2}", lambda n: f"Got r{n} host=h{n % 2}"),
        (lambda n: f"发送第{n}条消息", lambda n: f"收到第{n}条消息"),
        (lambda n: f"Sent 5/22/2021 {8 + n // 4}:{n % 4}0, dry", lambda n: f"Got 5/22/2021 {8 + n // 4}:{n % 4}0 in"),
        (lambda n: f"Sent r{n}", lambda n: f"Payment {'succeeded' if n % 3 == 0 else 'failed'} for r{n}"),
        (lambda n: f"Sent value {n / 7}", lambda n: f"Got value {n / 7}"),
        (lambda n: f"Sent {weather(n)}", lambda n: f"Got {json.dumps(weather(n) | {'seen': True})}"),
        (lambda n: f"Delivered to t [{n % 3}] at offset {n // 3}", lambda n: f"Got partition={n % 3}, offset={n // 3}"),
        (lambda n: f"Sent {dict.fromkeys(NAMES, 1) | {'ref': f'r{n}'}}", lambda n: f"Scored r{n}"),
        (lambda n: f"INFO - {json.dumps({'ref': f'r{n}'})}", lambda n: f"INFO - Got {json.dumps({'ref': f'r{n}'})}"),
        (lambda n: f"start\n [x] Sent 'task {n}'", lambda n: f"start\n   Task: {n}"),
        (lambda n: f"Published {NAMES[n][-3:]}: {n / 7}", lambda n: f"Got price of {NAMES[n][-3:]} = {n / 7} from 1"),
        (lambda n: f"Order by {NAMES[n]} #{1000 + n} queued", lambda n: f"Handling order {1000 + n} for {NAMES[n]}"),
        (lambda n: f"Sending Put(host=h, path=/{1000 + n}, size={n % 3})", lambda n: f"Processing {1000 + n}"),
        (lambda n: f"Sending Sms(to=+{4900 + n}, text={NAMES[n]})", lambda n: f"Processing phone +{4900 + n}"),
        (lambda n: f"Sent {('job', 'the mail')[n % 2]} j{n}", lambda n: f"Done {('job', 'with mail')[n % 2]} j{n} ok"),
    ],
    ids=[
        *["text", "quoted", "url", "a host", "no spaces", "short hours", "refusals", "measure"],
        *["several values", "offset", "long", "no words", "indented", "by position", "behind a name"],
        "a path",
        "a sign",
        "two wordings",
    ],
)
def test_a_saved_proposal_finds_a_loss_whatever_names_the_message(tmp_path, sent, handled) -> None:
    folder = logs(tmp_path, lambda n: [("producer", sent(n)), *[("consumer", handled(n))] * (n != 20)])

    assert_that_the_saved_proposal_finds_one_loss(folder)


def with_many_steps(n: int) -> list[tuple[str, str]]:
    """The consumer has more to say about an order than that it came, and sends things itself."""
    later = ["Saved ticket", "Mail sent for", "Breach of"][: n % 4]
    return [
        ("orders", f"Order published for: t{n}"),
        ("notices", f"Received order: t{n}"),
        *(("notices", f"{words} t{n // (k + 1)}") for k, words in enumerate(later * 2)),
    ]


def with_earlier_traffic(n: int) -> list[tuple[str, str]]:
    """More requests than messages go from one service to the other."""
    requests = [f"h{n}x{k}" for k in range(3)]
    words = (("orders", "Received request"), ("notices", "Stored request"), ("orders", "Returned request"))
    return [
        ("orders", f"Order published for: t{n}"),
        ("notices", f"Received order: t{n}"),
        *((pod, f"{text} {each}") for each in requests for pod, text in words),
    ]


def with_replies(n: int) -> list[tuple[str, str]]:
    """The publisher hears of some results, and logs them with the consumer's verb."""
    return [
        ("orders", f"Order sent: t{n}"),
        ("notices", f"Payment success for order: t{n}"),
        *[("orders", f"Reply says success for order: t{n}")] * (n % 2),
    ]


def with_free_text_before_the_id(n: int) -> list[tuple[str, str]]:
    words = NAMES[n].title().split()[: 1 + n % 3]
    return [("orders", f"{' '.join(words)} published as t{n}"), ("notices", f"Got {', '.join(words)}! Order t{n}")]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("life", [with_many_steps, with_earlier_traffic, with_replies, with_free_text_before_the_id])
def test_among_a_busy_services_lines_the_two_that_send_and_get_a_message_are_proposed(tmp_path, life) -> None:
    folder = logs(tmp_path, lambda n: life(n)[:1] if n == 20 else life(n))

    assert guess_for([str(folder)]).doubts
    assert_that_the_saved_proposal_finds_one_loss(folder)


def with_threads(n: int) -> list[str]:
    """More lines share the name of a thread, or a duration, than the id of a message."""
    thread = f"[http-nio-80-exec-{n}]"
    return [
        f"{thread} shop.Orders : Sent the query in {n}.5ms",
        f"{thread} shop.OrderProducer : Published order {n}",
        f"{thread} shop.Orders : Received the rows in {n}.5ms",
        f"[pool-1] shop.OrderListener : Received order {n}",
    ]


def with_only_names(n: int) -> list[str]:
    return [f"shop.Orders : Saved r{n}", f"shop.OrderProducer : Order => r{n}", f"shop.OrderConsumer : Event r{n}"]


def with_a_mail(n: int) -> list[str]:
    return [f"Sent order r{n}", f"shop.OrderListener : Sent a mail for r{n}"]


def without_a_verb_for_sending(n: int) -> list[str]:
    return [f"Fired schedule r{n}", f"Executing job r{n}"]


def with_a_payload_of_several_lines(n: int) -> list[str]:
    return [f"Sent {{\n  ref: 'r{n}',\n  size: 1\n}}", f"Got {json.dumps({'ref': f'r{n}'})}"]


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "life", [with_threads, with_only_names, with_a_mail, without_a_verb_for_sending, with_a_payload_of_several_lines]
)
def test_a_log_that_both_sides_write_gets_both_proposed(tmp_path, life) -> None:
    def among_requests(n):
        requests = [f"{verb} request h{n}x{k}" for k in range(8) for verb in ("Started", "Completed")]
        return [("app", text) for text in (*requests, *(life(n)[:-1] if n == 5 else life(n)))]

    assert_that_the_saved_proposal_finds_one_loss(logs(tmp_path, among_requests, 12), 12)


@pytest.mark.parametrize("marked", [0, 1])
def test_a_word_of_the_data_does_not_narrow_a_side(tmp_path, marked: int) -> None:
    def life(n):
        lines = with_many_steps(n)
        pod, text = lines[marked]
        lines[marked] = (pod, text if n % 4 == 0 else f"{text} with a task")
        return lines[:1] if n == 20 else lines

    assert_that_the_saved_proposal_finds_one_loss(logs(tmp_path, life))


def test_each_type_of_message_may_be_handled_in_its_own_words(tmp_path) -> None:
    def life(n):
        kind, handling = (("order", "Processing order"), ("fee", "Booked for"), ("parcel", "Shipping"))[n % 3]
        return [("producer", f"Sent {kind} event: e{n}"), *[("consumer", f"{handling} e{n}")] * (n != 20)]

    assert_that_the_saved_proposal_finds_one_loss(logs(tmp_path, life))


def test_an_emoji_may_be_all_that_tells_the_event(tmp_path) -> None:
    def life(n):
        words = NAMES[n].lower()
        return [("producer", f"INFO - \N{OUTBOX TRAY} {words}"), ("consumer", f"INFO - \N{INBOX TRAY} {words}")]

    assert_that_the_saved_proposal_finds_one_loss(logs(tmp_path, lambda n: life(n)[: 1 + (n != 3)], 9), 9)


@pytest.mark.parametrize("prefix", ["{ level=INFO }", "{main}", "{'level': 'INFO'}"])
def test_a_line_that_begins_with_a_brace_and_is_no_json_keeps_its_text(tmp_path, prefix: str) -> None:
    for name, verb, lost in (("a", "Sent", None), ("w", "Got", 20)):
        lines = (f"{prefix} {verb} order r{n} size=1\n" for n in range(40) if n != lost)
        (tmp_path / f"{name}.log").write_text("".join(lines))

    patterns = {"published": "Sent order {id}", "acknowledged": "Got order {id}"}

    assert tomllib.loads(guess_for([str(tmp_path)]).text)["patterns"] == patterns


def test_the_few_customers_of_many_messages_are_no_ids(tmp_path) -> None:
    def life(n):
        pod, verb = ("producer", "Sent") if n < 100 else ("consumer", "Received")
        return [(pod, f"{verb} message r{n} of customer-7f3a-{n % 4}-9b2c")]

    patterns = tomllib.loads(guess_for([str(logs(tmp_path, life, 200))]).text)["patterns"]

    assert patterns["published"] == "Sent message {id}"


def test_a_consumer_that_hands_messages_on_does_not_publish_what_it_gets(tmp_path) -> None:
    folder = logs(tmp_path, lambda n: [("relay", f"Received order r{n}"), ("relay", f"Sent order r{n}")])

    assert "published" not in tomllib.loads(guess_for([str(folder)]).text)["patterns"]


@pytest.mark.parametrize(
    ("sent", "taken"),
    [("gesendet", "empfangen"), ("enviado", "recibido"), ("отправлен", "получен"), ("已发送", "已收到")],
)
def test_verbs_of_other_languages_outweigh_a_wrong_clock(tmp_path, sent: str, taken: str) -> None:
    folder = logs(tmp_path, lambda n: [("a", f"r{n} {taken}"), ("b", f"r{n} {sent}")], 6)

    assert sent in tomllib.loads(guess_for([str(folder)]).text)["patterns"]["published"]


def test_a_publisher_may_log_from_its_own_consumer(tmp_path) -> None:
    def life(n):
        analysed = [("causes", f"app.consumer - Analysed incident i{n}")] * (n != 3)
        return [("incidents", f"app.consumer - Created incident i{n}"), *analysed]

    assert_that_the_saved_proposal_finds_one_loss(logs(tmp_path, life, 5), 5)


def test_a_reply_is_not_taken_for_the_message(tmp_path) -> None:
    def life(n):
        there = [("orders", f"Published order r{n}"), *[("pay", f"Received order r{n}")] * (n != 3)]
        return [*there, ("pay", f"Published payment r{n}"), ("orders", f"Received payment r{n}")]

    patterns = tomllib.loads(guess_for([str(logs(tmp_path, life, 6))]).text)["patterns"]

    assert patterns == {"published": "Published order {id}", "acknowledged": "Received order {id}"}


@pytest.mark.parametrize(
    "time", ["[2026-03-02 09:00:{n:02d}]", "Mar 2, 2026 9:00:{n:02d} AM", "[Mon Mar 2 09:00:{n:02d} 2026]"]
)
def test_the_time_of_a_line_is_no_id(tmp_path, time: str) -> None:
    for name, verb in (("a", "Sent"), ("w", "Got")):
        (tmp_path / f"{name}.log").write_text("".join(f"{time.format(n=n)} {verb} a mail\n" for n in range(40)))

    assert not guess_for([str(tmp_path)]).is_complete


@pytest.mark.parametrize("prefix", ["{pod}-1  | ", "INFO | {pod} | "])
def test_sentences_between_bars_are_no_table(tmp_path, prefix: str) -> None:
    def life(n):
        return [("shop", f"Sent r{n}"), *[("bank", f"Got r{n}")] * (n != 3)]

    lines = [prefix.format(pod=pod) + text for n in range(6) for pod, text in life(n)]
    (tmp_path / "all.log").write_text("\n".join(lines) + "\n")

    assert_that_the_saved_proposal_finds_one_loss(tmp_path, 6)


@pytest.mark.parametrize("sent", ["Queued mail task {id}", "shop.tasks.mail sent. id->{id}"])
def test_a_preset_gives_no_pass_while_another_log_publishes_its_jobs(tmp_path, sent: str) -> None:
    def life(n):
        ends = ("received", "succeeded in 0.1s: None") * (n != 20)
        polls = [("web", f"GET /status/7f3a-{n}")] * 2
        return [("web", sent.format(id=f"7f3a-{n}")), *(("w", f"Task mail[7f3a-{n}] {end}") for end in ends), *polls]

    folder = logs(tmp_path, life)

    result, mapping = guessed(folder)

    assert (result.verdict, mapping["preset"]) == ("inconclusive", "celery")
    assert_that_the_saved_proposal_finds_one_loss(folder)


def test_a_presets_publisher_is_found_though_the_guess_takes_no_value_from_the_workers_lines(tmp_path) -> None:
    ends = ("received", "succeeded in 0.1s: None")
    (tmp_path / "w.log").write_text("".join(f"    Task mail[j{n}] {end}\n" for n in range(30) for end in ends))
    (tmp_path / "web.log").write_text("".join(f"Queued job j{n}\n" for n in range(31)) + "Looked at j30\n")

    assert tomllib.loads(guess_for([str(tmp_path)]).text)["patterns"] == {"published": "Queued job {id}"}


def test_a_preset_keeps_its_verdict_beside_a_log_that_only_mentions_its_jobs(tmp_path) -> None:
    def life(n):
        ends = ("received", "succeeded in 0.1s: None")
        return [*(("w", f"Task mail[7f3a-{n}] {end}") for end in ends), ("web", f"GET /status/7f3a-{n}")]

    result, mapping = guessed(logs(tmp_path, life))

    assert (result.verdict, mapping) == ("pass", {"preset": "celery"})


@pytest.mark.parametrize(
    ("sender", "sent", "taker", "taken"),
    [("receiver", "Produced", "storage", "Stored"), ("producer", "Created", "consumer", "Sent mail on")],
)
def test_verbs_and_the_names_of_logs_together_tell_who_publishes(tmp_path, sender, sent, taker, taken) -> None:
    folder = logs(tmp_path, lambda n: [(sender, f"{sent} order o{n}"), (taker, f"{taken} order o{n}")], 6)

    assert sent in tomllib.loads(guess_for([str(folder)]).text)["patterns"]["published"]


def test_without_verbs_or_names_a_clock_that_is_ahead_does_not_make_a_consumer_publish(tmp_path) -> None:
    def life(n):
        return [(f"w-{n % 3}", f"Waage p{n}"), (f"w-{n % 3}", f"Lager p{n}"), ("a", f"Paket p{n}")]

    patterns = tomllib.loads(guess_for([str(logs(tmp_path, life))]).text)["patterns"]

    assert patterns == {"published": "Paket {id}", "received": "Waage {id}", "acknowledged": "Lager {id}"}


@pytest.mark.parametrize(("sender", "taker"), [("generator", "b"), ("a", "processor")])
def test_without_verbs_the_name_of_one_log_outweighs_a_wrong_clock(tmp_path, sender: str, taker: str) -> None:
    folder = logs(tmp_path, lambda n: [(taker, f"Received parcel p{n}"), (sender, f"Received label p{n}")], 6)

    assert "label" in tomllib.loads(guess_for([str(folder)]).text)["patterns"]["published"]


def test_values_that_two_runs_share_by_chance_are_no_pair(tmp_path) -> None:
    def life(n):
        return [("a", f"Sent heat {20 + n % 7}.5"), ("w", f"Got heat {20 + n * n * 5 % 11 % 7}.5")]

    assert not guess_for([str(logs(tmp_path, life))]).is_complete


@pytest.mark.parametrize("small", [lambda n: n * 37 % 97, lambda n: f"2026-03-02 08:00:{n:02d}"])
def test_an_id_that_may_collide_gives_way_to_the_whole_payload(tmp_path, small) -> None:
    def life(n):
        return [(pod, f"{verb} { {'heat': n / 7, 'mark': small(n)} }") for pod, verb in (("a", "Sent"), ("w", "Got"))]

    assert "mark" not in tomllib.loads(guess_for([str(logs(tmp_path, life))]).text)["patterns"]["published"]


def test_a_consumers_log_may_hold_only_a_part_of_the_last_run(tmp_path) -> None:
    def life(n):
        return [("a", f"Sent e{n % 20}"), *[("w", f"Got e{n % 20}")] * (n >= 50)]

    patterns = tomllib.loads(guess_for([str(logs(tmp_path, life, 70))]).text)["patterns"]

    assert patterns == {"published": "Sent {id}", "acknowledged": "Got {id}"}


def start_up(n: int) -> list[tuple[str, str]]:
    """What a client library logs on both sides, with more values than a few messages have."""
    lines = [f"Connecting to node-{n % 3} at 10.0.0.{n % 3}:9092", f"Started {{}} with plugin-{n % 3}.1 in {n}7 ms"]
    return [(pod, line.format(pod)) for pod in ("producer", "consumer") for line in lines]


@pytest.mark.parametrize(("messages", "runs"), [(1, 1), (3, 1), (6, 5)])
def test_few_messages_and_several_runs_are_found_among_a_clients_lines(tmp_path, messages: int, runs: int) -> None:
    def life(n):
        own = [("producer", f"Sent event e{n % messages}"), ("consumer", f"Received event e{n % messages}")]
        return start_up(n) + own * (n < messages * runs)

    patterns = tomllib.loads(guess_for([str(logs(tmp_path, life))]).text)["patterns"]

    assert patterns == {"published": "Sent event {id}", "acknowledged": "Received event {id}"}


def rebalancing(n: int) -> list[tuple[str, str]]:
    """The members of a group come and go as messages do."""
    client = "o.a.k.c.c.i.ConsumerCoordinator - [Consumer clientId=c-1, groupId=g]"
    return [("w", f"{client} {words} c-1-5b55237d-{n}") for words in ("Started to join as", "Finished the sync of")]


def with_the_same_sentences(n: int) -> list[tuple[str, str]]:
    """Only the name of the application, before the sentence, tells its log from the other's."""
    return [(pod, f"INFO --- [kafka-{pod}] o.s.Boot : {NAMES[n].lower()}") for pod in ("producer", "consumer")]


@pytest.mark.parametrize(
    ("life", "number"), [(start_up, 3), (start_up, 40), (rebalancing, 40), (with_the_same_sentences, 6)]
)
def test_a_clients_lines_alone_get_no_proposal(tmp_path, life, number: int) -> None:
    assert not guess_for([str(logs(tmp_path, life, number))]).is_complete


def test_a_consumer_whose_topics_share_their_ids_is_found_among_its_clients_lines(tmp_path) -> None:
    def life(n):
        own = [("w", f"{verb} a-{n} from {topic}") for topic in ("orders", "refunds") for verb in ("Billing", "Billed")]
        return own + 3 * rebalancing(n)

    guess = guess_for([str(logs(tmp_path, life))])

    assert "Billed {id}" in str(tomllib.loads(guess.text)["patterns"]["acknowledged"])
    assert guess.doubts


@pytest.mark.sampled(2)
@pytest.mark.parametrize("has_times", [True, False])
@pytest.mark.parametrize(("below", "process"), [("", "{$folder}/{$file}"), ("logs", "{$parent}/{$file}")])
def test_logs_of_one_name_in_two_folders_are_of_two_processes(tmp_path, below: str, process: str, has_times) -> None:
    folder = logs(tmp_path, lambda n: [("orders", f"Sent j{n}"), *[("billing", f"Done j{n}")] * (n != 20)])
    for log in list(folder.glob("*.log")):
        (own := log.with_suffix("") / below).mkdir(parents=True)
        (own / "app.log").write_text(log.read_text() if has_times else re.sub(r"(?m)^\S+ ", "", log.read_text()))
        log.unlink()

    result, mapping = guessed(folder)

    assert mapping["fields"]["process"] == process
    assert result.deliveries == 39
    assert result.counts == {"lost": 1} or not has_times


def test_logs_of_one_name_that_follow_each_other_are_of_one_process(tmp_path) -> None:
    folder = logs(tmp_path, lambda n: [("orders", f"Sent j{n}"), ("billing", f"Done j{n}")])
    lines = (folder / "billing.log").read_text().splitlines(keepends=True)
    (folder / "old").mkdir()
    (folder / "old" / "billing.log").write_text("".join(lines[:20]))
    (folder / "billing.log").write_text("".join(lines[20:]))

    assert guessed(folder)[1]["fields"]["process"] == "$file"


def test_the_nuls_that_two_writers_leave_in_one_file_change_no_proposal(tmp_path) -> None:
    jobs = [f"['{size} {colour} box']" for size in ("small", "large") for colour in ("red", "green", "blue")]

    def run_of(verb, minute):
        return "".join(f"2026-01-01 10:{minute}:{n:02},599.app.INFO  [x] {verb} {job}\n" for n, job in enumerate(jobs))

    def proposal(nuls):
        (tmp_path / "emitter.log").write_text(run_of("Sent", 36))
        (tmp_path / "worker.log").write_text(run_of("Received", 37) + "\0" * nuls + run_of("Received", 38))
        return tomllib.loads(guess_for([str(tmp_path)]).text)

    assert proposal(46) == proposal(0)


@pytest.mark.timeout(60)
def test_holes_in_a_row_make_no_pattern_that_backtracks_without_end() -> None:
    def kind(text, shape):
        return LineKind([SimpleNamespace(text=text)], [None], None, "", shape)

    odd = kind(f"{'7' * 40} Done", (*["\0"] * 40, " ", "Done"))
    others = [kind("7 Done", ("\0", " ", "Done")), kind(f"{'7' * 40}!", ("\0", "!"))]

    assert not pattern_for(odd, others[::-1]).is_set_apart


def test_the_names_of_the_logs_outweigh_a_wrong_zone(tmp_path) -> None:
    def life(n):
        return [("consumer", f"Parcel p{n} weighed")] + [("producer", f"Parcel p{n - 1} wrapped")] * (n > 0)

    assert "wrapped" in guessed(logs(tmp_path, life))[1]["patterns"]["published"]


@pytest.mark.sampled(6)
@pytest.mark.parametrize(
    ("life", "doubt"),
    [
        (lambda n: [("a", f"Sent {n}.25"), ("w", f"Done {n}.25")], "may not be unique"),
        (lambda n: [("a", f"Sent {n * 37 % 97}"), ("w", f"Done {n * 37 % 97}")], "may not be unique"),
        (lambda n: [("a", f"Sent j{n}"), *[("w", f"Done j{n}")] * (1 + (n < 3))], "holds only one run"),
        (lambda n: [*[("w", "Done j7")] * (n == 0), ("a", f"Sent j{n}"), ("w", f"Done j{n}")], "holds only one run"),
        (lambda n: [(pod, f"The {pod} is at epoch e{n}") for pod in ("producer", "consumer")], "the same words"),
        (lambda n: [("a", f"Sent j{n}"), ("east", f"Got j{n}"), *[("west", f"Got j{n}")] * (n < 30)], "west lacks"),
        (lambda n: [("a", f"Sent j{n}"), ("east", f"Got j{n}"), *[("west", f"Got j{n}")] * (n > 9)], "west lacks"),
        (lambda n: [("w", f"Got j{n}"), *[("w", f"Done j{n}")] * (n != 20)], "these logs show 0"),
        (lambda n: [("a", f"Sent j{n}"), ("w", f"Done j{n}")] * (n < 9), "these logs show 9"),
        (lambda n: [("a", f"Sent j{n % 35}"), ("w", f"Done j{n % 35}")], "5 ids are published more than once"),
        (lambda n: [("a", f"Sent {n}00 rows"), ("w", f"Processed {n}00 rows")], "round numbers"),
        (lambda n: [("a", f"Sent j{n}"), *[("w", f"Done j{n}")] * (n % 3 == 0)], "only 14 of 40"),
        (lambda n: [("a", f"Made j{n}"), ("a", f"Sent j{n}"), ("w", f"Done j{n}")], "'Made' carry 40 of the ids"),
        (
            lambda n: [
                ("a", f"Sent {(NAMES[n], n % 20)}"),
                ("w", f"Got {(NAMES[n], n % 20)}"),
                ("w", f"Saved #{n % 20}"),
            ],
            "the skipped lines 'Saved' carry",
        ),
        (lambda n: [("a", f"Sent j{n}"), ("w", f"Got j{n}"), *[("w", f"Failed j{n}")] * (n == 9)], "fail after 'Got'"),
        (lambda n: [("a", f"Sent j{n}"), ("w", f"Done j{n}"), *[("w", "Done probe")] * (n < 2)], "also finds"),
        (lambda n: [("a", f"Sent j{n}"), ("b", f"Got j{n}"), ("c", f"Got j{n}")] * (n < 9), "these logs show 9"),
    ],
)
def test_without_evidence_a_guess_neither_passes_nor_fails(tmp_path, life, doubt: str) -> None:
    result = run_audit(logs(tmp_path / "logs", life), mapping="guess", out=tmp_path / "out", report=True)

    assert result.verdict == "inconclusive"
    assert doubt in "".join(result.doubts)
    page = (tmp_path / "out" / "report.html").read_text()
    assert 'class="verdict undecided"' in page
    assert f"The mapping was guessed. It took {result.events} of {result.guess.lines} lines" in page
    assert "[patterns]" in page
    assert json.loads((tmp_path / "out" / "audit.json").read_text())["guess"]["mapping"] == result.guess.mapping


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "line",
    [
        "Sent message to {queue} : ('K{n}', 'open')",
        "Sent K{n} via {queue}",
        "Sent K{n} exchange={queue}",
        '{{"msg": "Sent order K{n}", "box": "{queue}"}}',
    ],
)
@pytest.mark.parametrize("queues", [("parcels", "invoices"), ("jobs-1", "jobs-2")])
def test_the_messages_of_a_publishers_other_queue_are_not_called_lost(tmp_path, line: str, queues) -> None:
    def life(n):
        is_other = n % 5 > 2
        return [("a", line.format(queue=queues[is_other], n=n)), *[("w", f"Received parcel K{n}")] * (not is_other)]

    result, _ = guessed(logs(tmp_path, life, 60))

    assert result.verdict == "inconclusive"


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("late", "lost", "verdict"),
    [
        ({20: 22, 22: 20}, None, "inconclusive"),
        ({20: 22, 22: 20}, 10, "fail"),
        ({n: n ^ 1 for n in range(40)}, None, "pass"),
    ],
    ids=["an exception", "beside a loss", "no order at all"],
)
def test_an_exception_to_a_consumers_order_allows_no_pass(tmp_path, late, lost, verdict: str) -> None:
    def life(n):
        return [("a", f"Sent j{n}")] * (n < 40) + [("w", f"Got j{late.get(n - 3, n - 3)}")] * (3 <= n != lost)

    result, _ = guessed(logs(tmp_path, life, 43))

    assert result.verdict == verdict
    assert any("w gets most messages in order" in each for each in result.doubts) == (verdict != "pass")


def test_a_payload_of_several_lines_has_its_id_and_the_time_of_its_first(tmp_path) -> None:
    def life(n):
        return [("a", f"Sent r{n}"), ("w", f"Received: {json.dumps({'ref': f'r{n}'}, indent=2)}")]

    result, mapping = guessed(logs(tmp_path, life))

    assert (mapping["patterns"]["published"], result.deliveries) == ("Sent {id}", 40)


def test_logs_of_different_hours_get_both_sides_proposed(tmp_path) -> None:
    result, mapping = guessed(
        logs(tmp_path, lambda n: [("a", f"Sent job j{n}") if n < 15 else ("w", f"Done job j{n}")])
    )

    assert (result.verdict, mapping["patterns"]["published"]) == ("inconclusive", "Sent job {id}")


def test_logs_that_begin_apart_are_guessed_from_their_ends(tmp_path, limits) -> None:
    limits(MOST_RECORDS=60)

    result, _ = guessed(logs(tmp_path, lambda n: [("a", f"Sent j{n}"), *[("w", f"Done j{n}")] * (n > 40)], 90))

    assert (result.verdict, result.deliveries) == ("pass", 49)


def test_lines_that_only_repeat_do_not_crowd_the_messages_out_of_the_sample(tmp_path, limits) -> None:
    limits(MOST_RECORDS=120)

    def life(n):
        is_up = 100 <= n < 130
        return [("a", f"Sent j{n}"), ("w", f"Done j{n}")] if is_up else [(pod, "No broker yet") for pod in "aw"]

    result, _ = guessed(logs(tmp_path, life, 600))

    assert (result.verdict, result.deliveries) == ("pass", 30)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("name", [lambda n: f"m{n}", lambda n: NAMES[n].replace(" ", "_")])
def test_one_known_id_shows_its_lines_and_chooses_the_mapping(tmp_path, capsys, limits, name) -> None:
    limits(MOST_RECORDS=160)

    def life(n):
        jobs = [(pod, f"{verb} job j{n}x{k}") for k in range(2) for pod, verb in (("a", "Sent"), ("w", "Done"))]
        return [*jobs, ("a", f"Sent mail {name(n)}"), *[("w", f"Done with mail {name(n)}")] * (n != 20)]

    command = ["audit", str(logs(tmp_path, life, 60)), "--engine", "local", "--json", "--id"]

    assert run_command([*command, name(55)]) == 1

    printed = capsys.readouterr()
    assert [each["message"] for each in json.loads(printed.out)["lost"]] == [name(20)]
    assert re.findall(r"# \S+/(\w\.log:\d+): ", printed.err) == ["a.log:168", "w.log:167"]
    assert run_command([*command, "m5.5"]) == 2
    assert "no line has the id 'm5.5'" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "known"),
    [("7,r{n},3", "r2"), ("attic:r{n}:21", "r2"), ("77,{n},33", "2"), ("77,{n},33", "10"), ("{n:03}", "000")],
)
def test_a_known_id_is_found_between_numbers_and_not_within_a_time(tmp_path, text: str, known: str) -> None:
    folder = logs(tmp_path, lambda n: [("a", f"Sent {text.format(n=n)}"), ("w", f"Got {text.format(n=n)}")])
    line = int(known.removeprefix("r")) + 1

    quoted = re.findall(r"# \S+/(\w\.log:\d+): ", guess_for([str(folder)], known=known).text)

    assert quoted == [f"a.log:{line}", f"w.log:{line}"]


def test_a_pod_without_the_known_id_is_read_at_the_same_time(tmp_path, limits) -> None:
    limits(MOST_RECORDS=150)
    folder = logs(tmp_path, lambda n: [("a", f"Sent j{n}"), (f"w-{n % 3}", f"Done j{n}")], 600)

    assert guess_for([str(folder)], known="j400").doubts == ()


def test_one_option_audits_by_the_guess_and_prints_it(tmp_path, capsys) -> None:
    command = ["audit", str(write_files(tmp_path, plain(APPLICATIONS["text"].log))), "--engine", "local", "--guess"]

    assert run_command([*command, "--json"]) == 1

    printed = capsys.readouterr()
    assert json.loads(printed.out)["counts"]["lost"] == 1
    assert 'INFO Finished order o-0 for "a", in a café\nacknowledged = "Finished order {id}"' in printed.err
    assert run_command([*command, "--mapping", "celery"]) == 2


def test_only_the_start_of_a_long_line_is_looked_at(tmp_path) -> None:
    result, _ = guessed(logs(tmp_path, lambda n: [("w", f"Done with job {n}: {'a-' * 20_000}")]))

    assert result.deliveries == 40


def test_logs_without_messages_are_refused_with_a_form(tmp_path) -> None:
    with pytest.raises(InputUnusable, match=r"(?s)no lines seem to be about messages.*\[patterns\]"):
        guessed(logs(tmp_path, lambda _: [("a", "INFO all is well")]))


@pytest.mark.parametrize("name", ["billing-2", "billing2", "billing-7d9f8c6b5-x2x4z", "billing-bcdfg", "billing_a"])
def test_replicas_share_their_service(name: str) -> None:
    assert service_of(name) == "billing"


PARTS = st.sampled_from(
    [
        "sent",
        "done",
        "got",
        "failed",
        "Job",
        "{n}",
        "x{n}",
        "{k}",
        *["{{", "}}", "*", "\\", "[", "]", "=", '"', "'", "(?<a>", "é"],
    ]
)


@settings(max_examples=examples(gate=30, full=1500), deadline=None)
@given(st.lists(st.lists(PARTS, max_size=6), min_size=1, max_size=4), st.sampled_from(["", " "]))
def test_any_lines_give_a_mapping_that_loads_or_a_refusal(shapes: list[list[str]], space: str) -> None:
    forms = [f"pod=p{at % 2} {space.join(shape)}" for at, shape in enumerate(shapes)]
    lines = [form.format(n=n, k=n % 2) for n in range(12) for form in forms]

    guess = guess_for_rows({"value": line} for line in lines)

    if guess.text and not guess.doubts:
        assert guess.mapping("lines").events
