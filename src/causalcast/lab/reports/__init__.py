"""Results as people read them: a page, figures and LaTeX tables."""
