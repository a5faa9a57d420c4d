"""`make evidence` runs everything that CI does not, and records the results.

rows      the table of commands, with their time limits
running   runs one row
results   stores the results in results.json
page      writes docs/development/evidence.md from them
"""
