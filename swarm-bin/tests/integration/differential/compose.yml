services:
  web:
    image: probe
    expose: ["9000"]
    ports: ["7081:8080"]
    networks:
      default:
      shared:
        aliases: [site]
  worker:
    image: probe
    networks: [own]

networks:
  default:
    ipam: {config: [{subnet: 172.29.0.0/24}]}
  own:
    driver: overlay
    attachable: true
    ipam: {config: [{subnet: 10.5.0.0/24}]}
  shared:
    external: true
