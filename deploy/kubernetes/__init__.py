"""TideFS in Kubernetes: the Helm chart, the image, and the preparation of the chart's pods."""
