"""An office and five invited branches, as real processes, trade through outages, migrations and kills."""
