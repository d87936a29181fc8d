"""The helper modules of `causalcast.support`."""
