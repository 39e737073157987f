apiVersion: v2
name: patroni-clone
description: A highly available PostgreSQL cluster that uses the Kubernetes API as its DCS
type: application
version: 2.0.0
appVersion: "2.0.0"
