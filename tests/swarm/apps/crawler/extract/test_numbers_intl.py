"""``number:`` against the numbers that Node's ``Intl.NumberFormat`` writes."""

from __future__ import annotations

import json
import random
import subprocess
from typing import NamedTuple

import pytest

from harness.services.hardhat import find_node
from harness.tied import tied
from swarm.apps.crawler.extract.numbers.context import NumberContext
from swarm.apps.crawler.extract.values import number_in

pytestmark = [pytest.mark.slow, pytest.mark.hardhat]

#: Each locale with its currency.
_PAIRS = """
    en-US:USD en-GB:GBP en-IN:INR de-DE:EUR de-CH:CHF fr-FR:EUR fr-CA:CAD es-ES:EUR es-MX:MXN pt-BR:BRL it-IT:EUR
    nl-NL:EUR sv-SE:SEK da-DK:DKK nb-NO:NOK fi-FI:EUR pl-PL:PLN cs-CZ:CZK hu-HU:HUF ro-RO:RON el-GR:EUR tr-TR:TRY
    ru-RU:RUB uk-UA:UAH he-IL:ILS ar-EG:EGP ar-KW:KWD fa-IR:IRR ur-PK:PKR hi-IN:INR bn-BD:BDT ta-IN:INR th-TH:THB
    vi-VN:VND id-ID:IDR ja-JP:JPY ko-KR:KRW zh-CN:CNY zh-TW:TWD sw-KE:KES
"""
LOCALES = dict(pair.split(":") for pair in _PAIRS.split())
VALUES_PER_STYLE = 20
#: Prints each text with the value that it stands for, which is the input after the same rounding.
SCRIPT = """
const samples = [];
for (const [locale, currency, values] of JSON.parse(require("fs").readFileSync(0, "utf8"))) {
  const styles = {
    decimal: {},
    currency: {style: "currency", currency},
    short: {notation: "compact", compactDisplay: "short"},
    long: {notation: "compact", compactDisplay: "long"},
  };
  for (const [style, options] of Object.entries(styles)) {
    const local = new Intl.NumberFormat(locale, options);
    const latin = new Intl.NumberFormat(locale, {...options, numberingSystem: "latn"});
    for (const value of values) {
      const parts = latin.formatToParts(value);
      const join = type => parts.filter(part => part.type === type).map(part => part.value).join("");
      const shown = Number(`${join("integer") || 1}.${join("fraction")}`);
      const power = join("compact") ? Math.round(Math.log10(Math.abs(value) / shown)) : 0;
      samples.push([locale, style, local.format(value), Math.sign(value) * Number(`${shown}e${power}`)]);
    }
  }
}
console.log(JSON.stringify(samples));
"""


class Sample(NamedTuple):
    locale: str
    style: str
    text: str
    value: float


def write_samples(locales: dict[str, str], count: int, seed: int) -> list[Sample]:
    rng = random.Random(seed)

    def draw() -> float:
        return rng.choice((1, 1, -1)) * round(10 ** rng.uniform(-1, 13), rng.randrange(4))

    request = [(locale, currency, [draw() for _ in range(count)]) for locale, currency in locales.items()]
    output = subprocess.run(
        tied([find_node(), "-e", SCRIPT]), input=json.dumps(request).encode(), capture_output=True, check=True
    )
    return [Sample(*sample) for sample in json.loads(output.stdout)]


@pytest.fixture(scope="module")
def samples() -> list[Sample]:
    return write_samples(LOCALES, VALUES_PER_STYLE, seed=47)


def read(sample: Sample, language: str) -> float | None:
    return number_in(sample.text, context=NumberContext(lambda: language))


def test_with_the_language_nearly_all_numbers_are_read_and_none_wrongly(samples):
    results = [(sample, read(sample, sample.locale)) for sample in samples]

    assert [(sample, value) for sample, value in results if value not in (None, sample.value)] == []
    assert sum(value is not None for _, value in results) >= 0.98 * len(LOCALES) * 4 * VALUES_PER_STYLE


def test_without_the_language_no_sign_or_multiplier_is_lost(samples):
    results = [(sample, read(sample, "")) for sample in samples]
    wrong = [(sample, value) for sample, value in results if value not in (None, sample.value)]

    # Without a language, 1.234 and 1,234 are both thousands.
    assert [
        (sample, value)
        for sample, value in wrong
        if not (sample.style == "decimal" and abs(sample.value) < 1000 and value == round(sample.value * 1000))
    ] == []
    assert sum(value == sample.value for sample, value in results) >= 0.8 * len(samples)
