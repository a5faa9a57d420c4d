# Added to deploy/docker-compose.yml, where a node takes 20 s to become unhealthy.
services:
  controller-2:
    healthcheck:
      interval: 1s
