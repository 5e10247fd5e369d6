"""The experiments of an audit. Each disturbs one request or delivery, and judges what the service leaves behind."""
