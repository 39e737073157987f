apiVersion: v2
name: patroni-clone
description: A highly available PostgreSQL cluster that uses the Kubernetes API as its DCS
type: application
version: 1.8.1
appVersion: "1.8.1"
