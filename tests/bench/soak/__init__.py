"""Deliver a mixed workload while workers are killed, then check that every message is accounted for."""
