"""Alert rules for Prometheus and a dashboard for Grafana, with which to monitor a cluster.

The package has only data files. They use only the metrics of `fs/metrics/catalog.py`, and each
alert has a test and a row in docs/recipes/monitor.md. Each cluster must be one scrape job.

Begin with `alerts.yml`, whose tests are in `alerts_test.yml`. The dashboard is `dashboard.json`.
"""
