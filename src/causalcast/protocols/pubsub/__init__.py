"""Topic-based publish/subscribe (de Araujo 2019, chapter 5)."""
