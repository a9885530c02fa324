"""`crdtsync demo shop`: a grocer's sales through two web shops and two tills, with the catalogue in an ERP database.

groceries   the published data, and the values that follow from it alone
erp         the ERP's table, in SQLite or PostgreSQL
hub         the hub file, and the hub as a process of its own
till        a till with an embedded node
scenario    the replay and its failures
open_shop   what `--stay` adds: endless sales, conflicts and dead letters to try the console on
report      each system beside the expected values
main        sets everything up and removes it again
"""
