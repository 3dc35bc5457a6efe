"""Alert rules for Prometheus, their tests, and a Grafana dashboard: see docs/recipes/monitor.md."""
