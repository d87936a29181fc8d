# Three sites on one machine. deploy/README.md says how to make the two files in secrets/.
name: causalcast

x-site: &site
  build: {context: .., dockerfile: deploy/Containerfile}
  restart: unless-stopped
  stop_grace_period: 30s
  environment:
    CAUSALCAST_GROUP: store-compose  # each deployment has its own, which its journals keep
    CAUSALCAST_JOIN: paris:7400,tokyo:7400,boston:7400
    CAUSALCAST_PIN_ADDRESS: "true"
    CAUSALCAST_MAXMEMORY: 1gb
  secrets: [password, secret]
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  paris:
    <<: *site
    command: [paris, "--advertise=paris:7400", "--set=save=21600 1"]
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:9400:9400"]
    volumes: ["paris:/data"]
  tokyo:
    <<: *site
    command: [tokyo, "--advertise=tokyo:7400", "--set=save=21600 1"]
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:9401:9400"]
    volumes: ["tokyo:/data"]
  boston:
    <<: *site
    command: [boston, "--advertise=boston:7400", "--set=save=21600 1"]
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:9402:9400"]
    volumes: ["boston:/data"]

volumes: {paris: {}, tokyo: {}, boston: {}}

secrets:
  password: {file: secrets/password}
  secret: {file: secrets/secret}
