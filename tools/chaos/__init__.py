"""Real members that are killed, stopped and cut off while they work; then everything heals and the audit decides."""

from chaos.moved_modules import PATHS_UP_TO_0_11, alias_moved_modules

alias_moved_modules(PATHS_UP_TO_0_11, unless="virtual")
