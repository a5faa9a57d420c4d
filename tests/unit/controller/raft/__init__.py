"""Tests of the consensus code: single steps, written conversations, and simulated voters."""
