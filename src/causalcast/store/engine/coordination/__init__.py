"""What sites arrange beside their data: announcements, calls, departures, Sentinel's answers and replays."""
