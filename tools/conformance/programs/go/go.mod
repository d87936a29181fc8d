module clients

go 1.27

require (
	github.com/go-redsync/redsync/v4 v4.18.2
	github.com/hibiken/asynq v0.26.0
	github.com/redis/go-redis/v9 v9.24.1
	github.com/redis/rueidis v1.0.80
)
