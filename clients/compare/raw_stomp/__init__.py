"""Conversations in STOMP, and the client that holds them."""
