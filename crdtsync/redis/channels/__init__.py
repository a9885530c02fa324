"""Publish and subscribe. Nothing is stored: a message reaches a subscriber at most once, in its publisher's order.

broker      the subscriptions of one listener, and delivery to them
outbox      what waits to be sent to one member, and the thread that sends it
relay       connects the brokers of all members, through calls between members
"""
