"""Servers outside the cluster with which agents talk."""
