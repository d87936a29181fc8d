"""The runs that the gate plays: seeds and kept plans of random faults, and the days of fleets."""

from chaos.buses.plan import KEPT_PLANS as KEPT_BUS_PLANS
from chaos.fleets.days import DAYS
from chaos.fleets.run import LARGE_SIZES
from chaos.groups.plan import KEPT_PLANS
from tests.effort import examples

SEEDS = sorted(
    {
        *range(examples(gate=15, full=200)),
        *range(15, 20),
        32,
        *range(50, 55),
        *range(60, 65),
        85,
        88,
        89,
        143,
        175,
        233,
        279,
        710,
        1849,
        73088,
        73108,
        73158,
        *range(100_050, 100_065),
        100_130,
        100_170,
        100_218,
    }
)
"""The further seeds have the saved state and the kinds of fault that the first ones lack."""
PLANS = sorted(KEPT_PLANS.glob("*.json"))
COSTLY_PLANS = {
    "a_contact_leaves_while_its_joiner_copies_the_backlog",
    "a_far_member_of_a_cube_returns_and_closes_at_once",
    "a_gap_names_one_of_three_runs_of_a_name",
    "a_job_leaves_just_after_its_last_neighbour_has_died",
    "a_joiner_dies_while_it_copies_the_backlog",
    "a_joiner_has_links_to_all_that_evict_its_contact",
    "a_joiner_is_frozen_while_it_copies_the_backlog",
    "a_loop_of_broadcasts_fills_the_line_between_two_sites",
    "a_member_leaves_while_its_successor_joins",
    "a_merged_state_is_passed_on_after_a_total_outage",
    "a_node_behind_nat_is_named_before_its_voucher_reports",
    "a_parent_leaves_a_tree_without_detours",
    "a_repair_begins_while_an_effect_of_lost_messages_waits",
    "a_reply_stays_unread_in_its_own_iteration",
    "a_silence_is_read_after_a_restart",
    "a_snapshot_is_written_while_a_leaver_closes",
    "a_state_crosses_a_slow_line",
    "a_successor_of_a_silent_member_is_no_neighbour",
    "an_announcement_waits_behind_a_full_kernel_buffer",
    "an_even_split_heals_first_towards_a_member_with_a_journal",
    "an_evicted_contact_admits_a_joiner",
    "an_evicted_member_starts_again_behind_a_dead_line",
    "an_exchange_of_arcs_outlasts_its_round",
    "both_sides_of_an_even_split_are_replaced",
    "members_of_an_overlay_are_replaced_at_other_addresses",
    "one_side_of_an_even_split_is_replaced",
    "spray_comes_to_rest_with_members_behind_nat",
    "spray_keeps_dialling_members_behind_nat",
    "successors_do_not_make_a_majority",
    "the_joiner_of_an_evicted_contact_goes_ahead",
    "the_only_seed_of_tcb_is_replaced_after_eleven_minutes",
    "the_votes_of_a_majority_meet_as_a_cut_heals",
    "writers_come_and_go_during_a_long_absence",
}
"""Only `make compare-releases` plays these on two releases, since they cost more than all the others together."""
COMPARED = [
    *(file.stem for file in PLANS if file.stem not in COSTLY_PLANS),
    *map(str, range(100_050, 100_060)),
    *(f"buses:{seed}" for seed in range(15, 35)),
    "web:task",
    "web:visitors_leave",
]
"""The runs that the gate also plays on the last release. It leaves out the programs whose outcome is a real time."""
REPEATS_A_MESSAGE = 182
"""The seed of a limit in the guide: a restarted process meets a bus that has only just caught up after a partition."""
BUS_SEEDS = sorted(
    {*range(examples(gate=70, full=700)), 108, *range(1_000_000_080, 1_000_000_090), 1_000_000_096}
    - {REPEATS_A_MESSAGE}
)
"""The further seeds have the kinds of fault that the first ones lack."""
BUS_PLANS = sorted(file.stem for file in KEPT_BUS_PLANS.glob("*.json"))
CASES = [(stack, name) for stack in LARGE_SIZES for name, day in DAYS.items() if stack.partition("(")[0] in day.systems]
