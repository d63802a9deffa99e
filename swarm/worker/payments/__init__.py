"""Earnings, vouchers and payment channels."""
