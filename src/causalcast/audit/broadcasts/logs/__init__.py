"""What each log says by itself: its rows in order, its broadcasts and deliveries, membership and subscriptions."""
