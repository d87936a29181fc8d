"""`causalcast`, to whom a silence of one and a half seconds is a crash: five seconds are long to wait for in a test."""

from causalcast.cli import main
from harness.limits import set_limits

if __name__ == "__main__":
    set_limits(SUSPECT_S=1.5, HEARTBEAT_S=0.3)
    main()
