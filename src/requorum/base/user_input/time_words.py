"""Replace the words of a typed time with those that the grammar reads."""

import re

_WORDS = {
    # `date` in German and French. "mar" is left to the phrases, because it is both March and mardi.
    "jan": "januar|jän|jänner|janv|janvier",
    "feb": "februar|févr|février",
    "march": "mär|märz|mrz|mars",
    "apr": "avr|avril",
    "may": "mai",
    "jun": "juni|juin",
    "jul": "juli|juil|juillet",
    "aug": "août",
    "sep": "septembre",
    "oct": "okt|oktober|octobre",
    "nov": "novembre",
    "dec": "dez|dezember|déc|décembre",
    "mon": "mo|montag|lun|lundi",
    "tue": "di|dienstag|mardi",
    "wed": "mi|mittwoch|mer|mercredi",
    "thu": "do|donnerstag|jeu|jeudi",
    "fri": "fr|freitag|ven|vendredi",
    "sat": "sa|samstag|sam|samedi",
    "sun": "so|sonntag|dim|dimanche",
    "today": "heute",
    "yesterday": "gestern",
    "at": "um",
    "CET": "mez",
    "CEST": "mesz",
}
_PHRASES = {
    r"^mar\. (?=\d\d? [a-z]+\.? \d{4})": "tue ",
    r"(?<![\d:.])(\d\d?)\. (?=jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)": r"\1 ",
    r"(?<=:\d\d) uhr\b": "",
    r"\blast night\b": "yesterday night",
    r"\btonight\b": "today night",
    r"\bthis (?=morning|afternoon|evening)": "today ",
    r"(?<![\d:])(?:12(?::00)? )?\b(?:noon|midday)\b|正午(?:12点)?": "12:00 pm",
    r"([今昨前])晚上?": r"\1天晚上",
    r"([今昨])[早晨]上?": r"\1天早上",
    r"([今昨])夜里?": r"\1天夜里",
    r"上个?(?=周|星期)": "last ",
}
_JAPANESE_WEEKDAYS = dict(zip("月火水木金土日", "一二三四五六日", strict=True))


def translate(text: str) -> str:
    """Return normalized text in the grammar's words. A zone's name, such as America/Sao_Paulo, is left alone."""
    for word, others in _WORDS.items():
        text = re.sub(rf"(?<![^ ,])(?:{others})\.?(?![^ ,])", word, text, flags=re.IGNORECASE)
    for phrase, replacement in _PHRASES.items():
        text = re.sub(phrase, replacement, text, flags=re.IGNORECASE)
    return re.sub(r"([月火水木金土日])曜日", lambda match: f"星期{_JAPANESE_WEEKDAYS[match[1]]}", text)
