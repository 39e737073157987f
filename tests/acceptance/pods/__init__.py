"""The image and the Helm chart under a real kubelet. These tests need root."""
