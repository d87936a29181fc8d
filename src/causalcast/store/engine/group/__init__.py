"""The group of sites as the engine sees it: its interface, the sites' names, and the formats that they read."""
