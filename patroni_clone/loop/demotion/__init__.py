"""The ways in which a primary stops being the primary, on request or because it cannot serve clients."""
