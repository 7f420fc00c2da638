apiVersion: v2
name: leasehold
description: A distributed rate limiter
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.30.0-0"
