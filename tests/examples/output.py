"""What each example prints."""

SAID = {
    "building.py": ["hq.1 is killed", "hq has all 20", "hq.2 has all 20", "hq.1.panel has all 30"],
    "hello.py": [
        "london hears 'Shall we meet?'",
        "paris hears 'Yes, at noon.'",
        "paris hears 'Good morning!'\n  which was said while paris spoke",
        "tokyo knows that everyone has all",
    ],
    "members.py": ["paris lists ['paris', 'tokyo']", "after tokyo has left: ['paris']"],
    "registry.py": ["lima starts with {'search': '10.0.0.7:8080'}"],
    "shared_text.py": ["all agree: True", "the draft was: Buy.", "without tokyo: Buy milk."],
    "shopping_cart.py": [f"{site} ends with {{'cups': 4, 'tea': 1}}" for site in ("paris", "london", "tokyo")],
    "simulated.py": [
        "tcb: {'broadcast': 200, 'deliver': 600, 'stable': 800}",
        "unordered: {'broadcast': 200, 'deliver': 600}",
    ],
}
