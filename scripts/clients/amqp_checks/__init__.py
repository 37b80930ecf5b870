"""Checks of the AMQP listener with RabbitMQ's clients."""
