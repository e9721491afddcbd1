"""Clusters of real agents, and the parts of their nodes."""
