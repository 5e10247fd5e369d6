"""The gate takes the broker's place for sends and deliveries, so that an audit decides about each of them."""

from rmqkit.services.interceptor.gate.gate import Gate, open_gate
from rmqkit.services.interceptor.gate.model import Copy, CopyState, Fate, Handler, Message, Send, Transaction, new_id

__all__ = ["Copy", "CopyState", "Fate", "Gate", "Handler", "Message", "Send", "Transaction", "new_id", "open_gate"]
