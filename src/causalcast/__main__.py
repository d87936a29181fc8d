"""`python -m causalcast`: the same as the `causalcast` command."""

from causalcast.cli import main

if __name__ == "__main__":
    main()
