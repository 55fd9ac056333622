"""The container image without a container engine: alone, in Compose and on Kubernetes."""
