"""ISO 4217 codes for the currency signs that shops print."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

#: Each currency's signs. The first two letters of a code are its country, which resolves a shared sign.
_SIGNS: Final = {
    "USD": "$ US$ U$S", "CAD": "$ C$ CA$ CDN$", "AUD": "$ A$ AU$", "NZD": "$ NZ$", "SGD": "$ S$", "HKD": "$ HK$",
    "MXN": "$ MX$", "ARS": "$", "CLP": "$", "COP": "$", "UYU": "$", "TWD": "$ NT$ 元", "BRL": "R$", "PEN": "S/",
    "EUR": "€", "GBP": "£", "CHF": "Fr", "SEK": "kr", "NOK": "kr", "DKK": "kr", "ISK": "kr", "PLN": "zł", "CZK": "Kč",
    "HUF": "Ft", "RON": "lei", "MDL": "lei", "BGN": "лв", "HRK": "kn", "RSD": "дин", "TRY": "₺ TL", "UAH": "₴ грн",
    "RUB": "₽ руб р. RUR", "BYN": "руб р.", "KZT": "₸ тг", "ILS": "₪", "AED": "د.إ", "SAR": "ر.س", "EGP": "E£",
    "ZAR": "", "KES": "KSh", "INR": "₹ Rs", "PKR": "Rs", "LKR": "Rs", "BDT": "৳", "JPY": "¥ ￥ 円", "CNY": "¥ ￥ 元",
    "KRW": "₩ 원", "THB": "฿ บาท", "VND": "₫ đ", "IDR": "Rp", "MYR": "RM", "PHP": "₱", "NGN": "₦",
}  # fmt: skip
_CODES: Final = {
    sign.casefold(): [other for other, others in _SIGNS.items() if sign in (other, *others.split())]
    for code, signs in _SIGNS.items()
    for sign in (code, *signs.split())
}
_ANY_SIGN: Final = "|".join(
    re.escape(sign).replace(r"\$", r" ?\$") if sign != "$" else r"\$"
    for sign in sorted({*_SIGNS, *" ".join(_SIGNS.values()).split(), "Lei", "Kn", "Kr"}, key=lambda s: (-len(s), s))
)
_LETTER: Final = "[a-zA-Zа-яА-Я]"
#: An amount with a sign before or after it.
MONEY: Final = re.compile(
    rf"(?:(?<!{_LETTER})|(?=\W))({_ANY_SIGN})[.:]? ?\d|\d(?:[.,][-–])? ?({_ANY_SIGN})(?:(?<=\W)|(?!{_LETTER}))"
)
_DECLARED: Final = re.compile(r"""urrency(?:_?[cC]ode)?\\?["']? ?[:=] ?\\?["']([A-Z]{3})\b""")


def read_code(text: str | None) -> str | None:
    """Return the code for the value of a currency property, which sites also fill with signs."""
    codes = list_codes(text or "")
    if len(codes) == 1:
        return codes[0]
    return text.upper() if text and not codes and re.fullmatch("[A-Za-z]{3}", text) else None


def list_codes(sign: str) -> list[str]:
    """Return the currencies that use a sign."""
    return _CODES.get(sign.replace(" ", "").casefold(), [])


def guess_code(sign: str, *, host: str, scripts: Iterable[str]) -> str | None:
    """Return the currency of a printed sign, or None if it is ambiguous.

    A shared sign such as ``$`` is resolved by the one matching currency that the page's scripts declare, or else by
    the country of the domain. The language is no evidence, because ``en-US`` is the default of most software.
    """
    codes = list_codes(sign)
    if len(codes) > 1:
        declared = {code for script in scripts for code in _DECLARED.findall(script)}.intersection(codes)
        country = host.rpartition(".")[2].upper()
        codes = list(declared) if len(declared) == 1 else [code for code in codes if code[:2] == country]
    return codes[0] if codes else None
