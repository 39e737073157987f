"""Assembles the bundle of one machine."""

from __future__ import annotations

from typing import Literal

from ....domain.values import lookup
from ..bundle import Bundle, SecretName, format_for, witness_secrets
from ..plan import Plan
from ..settings import company_certificate, validation


def for_machine(name: str, plan: Plan, ca: str, certificate: str, key: str, secrets: dict[SecretName, str]) -> Bundle:
    if plan.member(name) is None:
        secrets = {secret: secrets[secret] for secret in witness_secrets(plan)}
    needed: Literal[1, 2, 3] = 3 if _misread_by_1_6(plan, secrets.get("settings", "")) else format_for(plan)
    return Bundle(format=needed, name=name, plan=plan, ca=ca, certificate=certificate, key=key, secrets=secrets)


def _misread_by_1_6(plan: Plan, text: str) -> bool:
    """Return True if release 1.6.0 would exempt the members from the operator's rules, or stop trusting them."""
    settings = validation.parse(text).data
    return bool(plan.own_rules_first and lookup(settings, "postgresql.pg_hba")) or any(
        company_certificate.files(settings)
    )
