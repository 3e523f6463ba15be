apiVersion: v2
name: kvfs
description: A replicated in-memory key-value store that pods mount as a volume
version: 0.2.0
kubeVersion: ">=1.25.0-0"
