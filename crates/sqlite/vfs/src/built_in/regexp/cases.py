"""Generates patterns, and prints the texts in which Python's `re` finds each of them.

The first line has the texts. Each other line has a pattern, and one digit for each text. Patterns
and texts are in hexadecimal. The generator omits what sqlrep always treats differently from Python:
`$` before a final line feed, POSIX classes, combining marks and connectors in `\\w`, U+001C to
U+001F in `\\s`, `\\B` in an empty text, and the dotted and dotless I in `(?i)`.
"""

import random
import re
import warnings

PIECES = r"""
    a b A é É ж 中 1 _ - , < > & ~ # . ^ \A \Z \b \B \d \D \w \W \s \S \< \> \é \- \. \[ \] \{
    \141 \055 \0 \x61 \u00e9 \n { } {} {a} {1 ] [ [^ [ ] ] && -- ~~ [a-z] [^[\]] [[] [\b] []a]
    [\w.@+-] [а-я] [+--] [\55] * ? *? a+ {2} {1,2} {,2} {1,} | ( ) (?: (?i: (?x: (?-x: ) (?#x)
    (a|\w) (?P<x>b)
""".split() + [" ", "[ #]", "\\ ", "\n"]
LETTERS = "aabbAéÉжЖ中1٣_-,<>&~#.[]{} \n\b€"

warnings.simplefilter("ignore")
rng = random.Random(1)
texts = list(LETTERS) + ["".join(rng.choices(LETTERS, k=rng.randint(2, 6))) for _ in range(60)]
print(*(text.encode().hex() for text in texts))
for _ in range(3000):
    pattern = rng.choice(["", "", "(?i)", "(?x)", "(?ms)"])
    pattern += "".join(rng.choices(PIECES, k=rng.randint(1, 5)))
    if re.search(r"\{,\}|\{[\d,]*\s[\d,\s]*\}", pattern):
        continue
    try:
        compiled = re.compile(pattern)
    except re.error:
        continue
    print(pattern.encode().hex(), "".join("01"[bool(compiled.search(text))] for text in texts))
