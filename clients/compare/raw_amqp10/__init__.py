"""Conversations in AMQP 1.0, and the client that holds them."""

from . import management, messages, outcomes
from .links import CONVERSATIONS
from .talking import Talk

__all__ = ["CONVERSATIONS", "Talk", "management", "messages", "outcomes"]
