apiVersion: v2
name: tidefs
description: The servers of the distributed file system TideFS, and its CSI driver
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.26.0-0"
