"""The worker's client of the root's API: enrolment, requests and the WebSocket session."""
