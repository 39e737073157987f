"""The rules that assess a server's health and make a primary step down if it cannot write."""
