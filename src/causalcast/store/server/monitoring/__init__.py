"""What operators see of a site: the section `causal` of INFO, the metrics and the page."""
