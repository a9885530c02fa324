"""Orders, shipments, customers and stock levels."""
