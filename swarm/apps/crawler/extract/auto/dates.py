"""Calendar dates as pages write them."""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterator
from typing import Final

#: In English, German, French, Spanish, Italian, Portuguese, Dutch, Scandinavian, Polish, Russian and Indonesian.
_MONTH_NAMES: Final = (
    "january jan januar jänner janvier janv enero ene gennaio gen janeiro januari stycznia января",
    "february feb februar février févr febrero febbraio fevereiro fev februari lutego февраля",
    "march mar märz mär mars marzo março maart mrt marts marca марта maret",
    "april apr avril avr abril abr aprile kwietnia апреля",
    "may mai mayo maggio mag maio mei maj maja мая",
    "june jun juni juin junio giugno giu junho czerwca июня",
    "july jul juli juillet juil julio luglio lug julho lipca июля",
    "august aug août agosto augustus augusti sierpnia августа agustus",
    "september sep sept septembre septiembre settembre set setembro września сентября",
    "october oct oktober okt octobre octubre ottobre ott outubro października октября",
    "november nov novembre noviembre novembro listopada ноября",
    "december dec dezember dez décembre déc diciembre dic dicembre dezembro desember grudnia декабря",
)
_MONTHS: Final = {name: number for number, names in enumerate(_MONTH_NAMES, 1) for name in names.split()}
#: In the same languages, and the names of days that are relative to the reader's.
_DAY_NAMES: Final = (
    "monday tuesday wednesday thursday friday saturday sunday today yesterday tomorrow",
    "montag dienstag mittwoch donnerstag freitag samstag sonnabend sonntag heute gestern morgen",
    "lundi mardi mercredi jeudi vendredi samedi dimanche",
    "lunes martes miércoles jueves viernes sábado domingo",
    "lunedì martedì mercoledì giovedì venerdì sabato domenica",
    "segunda terça quarta quinta sexta feira",
    "maandag dinsdag woensdag donderdag vrijdag zaterdag zondag",
    "mandag måndag tirsdag tisdag onsdag torsdag fredag lørdag lördag søndag söndag",
    "poniedziałek wtorek środa czwartek piątek sobota niedziela",
    "понедельник вторник среда четверг пятница суббота воскресенье года",
    "senin selasa rabu kamis jumat sabtu minggu",
)
#: Any start of a day's name is an abbreviation, such as "Tue" or "Tues". "Den" and "del" join the parts of a date.
_DATE_WORDS: Final = frozenset(_MONTHS).union(
    ("den", "del", "the"),
    (name[:stop] for names in _DAY_NAMES for name in names.split() for stop in range(3, len(name) + 1)),
)
#: Earlier years are the placeholders of empty fields, such as 0001-01-01. So is the Unix epoch.
_YEAR: Final = r"(?P<year>(?!1970-01-01)(?:1[89]|20)\d\d)(?!\d)"
_DAY: Final = r"(?<!\d)(?P<day>\d\d?)(?:st|nd|rd|th|er|º)?"
_MONTH: Final = r"(?<![^\W\d])(?P<month>[^\W\d]{3,12})\.?"
_PATTERNS: Final = tuple(
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"(?<!\d){_YEAR}(?:[-/.]|\s?[年년]\s?)(?P<month>\d\d?)(?:[-/.]|\s?[月월]\s?)(?P<day>\d\d?)(?!\d)",
        rf"(?<!\d){_YEAR}\s{_MONTH}\s{_DAY}(?![\d,:])(?!\s\d{{4}})",
        rf"{_MONTH}\s{_DAY}\s?[,\s]\s?{_YEAR}",
        rf"{_DAY}\.?[-\s](?:de\s|of\s)?{_MONTH},?[-\s](?:del?\s)?{_YEAR}",
        rf"(?<![\d.])(?P<day>\d\d?)(?P<mark>[-/.])\s?(?P<month>\d\d?)(?P=mark)\s?{_YEAR}",
    )
)
#: Languages that write the day before the month. Plain "en" is no evidence, nor is "en-US", the default of most themes.
_DAY_FIRST: Final = re.compile(r"(?:cs|da|de|el|es|fi|fr|id|it|nb|nl|no|pl|pt|ro|ru|tr|uk|en-(?:au|gb|ie|in|nz))\b")
_NUMBER: Final = re.compile(r"\d+")
#: Shorter words, such as "de" and "th", only join the parts of a date.
_WORD: Final = re.compile(r"[^\W\d]{3,}")
_CJK_WEEKDAY: Final = re.compile(r"星期.|.曜日|.요일")


def is_day(text: str) -> bool:
    """Return whether a text only names a day, as "Tuesday, 10 March" does, but not "Meeting 10 March" or "1.2."."""
    if not 0 < len(_NUMBER.findall(text)) <= 3:
        return False
    words = _WORD.findall(_CJK_WEEKDAY.sub(" ", text.lower()))
    if not _DATE_WORDS.issuperset(words):
        return False
    # Any leap year completes the date, and any language that decides the order of day and month will do.
    return any(find_dates(f"{text} 2000" if words else text, "de"))


def find_dates(text: str, language: str = "") -> Iterator[tuple[str, int]]:
    """Yield each complete date in a text as ``YYYY-MM-DD``, with its offset.

    A date such as 03/04/2024 is skipped unless ``language``, a BCP 47 tag, decides the order of day and month.
    """
    if not re.search(r"\d{4}", text):
        return
    matches = [match for pattern in _PATTERNS for match in pattern.finditer(text)]
    for match in sorted(matches, key=re.Match.start):
        day = int(match["day"])
        month = int(match["month"]) if match["month"].isdecimal() else _MONTHS.get(match["month"].lower(), 0)
        if "mark" in match.re.groupindex:
            if month > 12:
                day, month = month, day
            elif day <= 12 and day != month and not _DAY_FIRST.match(language.lower()):
                continue
        try:
            yield datetime.date(int(match["year"]), month, day).isoformat(), match.start()
        except ValueError:
            continue
