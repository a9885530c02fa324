"""Row keys, canonical values, columns and transactions: what every data type is built from."""
