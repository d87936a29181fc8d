// Locks and jobs through one library of Go, as test_java_and_go.py describes.
//
// Usage: clients LIBRARY HOST:PORT...
// One address is a server. Several are the sentinels of "mymaster".
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/hibiken/asynq"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

const (
	master     = "mymaster"
	contenders = 3
	consumers  = 2
	pause      = 20 * time.Millisecond
)

var (
	background                       = context.Background()
	holders, locks, overlaps, errors atomic.Int64
	acknowledged, taken              sync.Map
	isProducing                      atomic.Bool
)

// A library takes the lock around a function, and pushes a job. Its consumers run by themselves.
type library struct {
	locked func(contender int, inside func()) error
	push   func(job string) error
}

// repeat calls a step for ever, and counts its errors.
func repeat(step func() error) {
	for {
		if err := step(); err != nil {
			errors.Add(1)
			fmt.Fprintln(os.Stderr, err)
		}
		time.Sleep(pause)
	}
}

// goRedis is go-redis with redsync's lock and asynq's jobs.
func goRedis(addresses []string) library {
	var options asynq.RedisConnOpt = asynq.RedisClientOpt{Addr: addresses[0]}
	if len(addresses) > 1 {
		options = asynq.RedisFailoverClientOpt{MasterName: master, SentinelAddrs: addresses}
	}
	mutexes := redsync.New(goredis.NewPool(options.MakeRedisClient().(redis.UniversalClient)))
	server := asynq.NewServer(options, asynq.Config{Concurrency: consumers, LogLevel: asynq.FatalLevel})
	err := server.Start(asynq.HandlerFunc(func(_ context.Context, task *asynq.Task) error {
		taken.Store(string(task.Payload()), true)
		return nil
	}))
	if err != nil {
		panic(err)
	}
	producer := asynq.NewClient(options)
	return library{
		locked: func(_ int, inside func()) error {
			mutex := mutexes.NewMutex("lock:report")
			if err := mutex.Lock(); err != nil {
				return err
			}
			inside()
			_, err := mutex.Unlock()
			return err
		},
		push: func(job string) error {
			_, err := producer.Enqueue(asynq.NewTask("job", []byte(job)))
			return err
		},
	}
}

// rueidisLibrary is rueidis with its own lock, which waits for invalidations, and a list of jobs.
func rueidisLibrary(addresses []string) library {
	options := rueidis.ClientOption{InitAddress: addresses}
	if len(addresses) > 1 {
		options.Sentinel.MasterSet = master
	}
	client, err := rueidis.NewClient(options)
	if err != nil {
		panic(err)
	}
	var lockers [contenders]rueidislock.Locker
	// With the default of 20 ms, a contender whose write takes longer waits for ever, on Redis too.
	lockOptions := rueidislock.LockerOption{ClientOption: options, NoLoopTracking: true, TryNextAfter: time.Second}
	for at := range lockers {
		lockers[at], err = rueidislock.NewLocker(lockOptions)
		if err != nil {
			panic(err)
		}
	}
	for range consumers {
		go repeat(func() error {
			popped, err := client.Do(background, client.B().Blpop().Key("jobs").Timeout(0).Build()).AsStrSlice()
			if err == nil {
				taken.Store(popped[1], true)
			}
			return err
		})
	}
	return library{
		locked: func(contender int, inside func()) error {
			held, release, err := lockers[contender].WithContext(background, "lock:report")
			if err != nil {
				return err
			}
			defer release()
			if held.Err() == nil {
				inside()
			}
			return nil
		},
		push: func(job string) error {
			return client.Do(background, client.B().Rpush().Key("jobs").Element(job).Build()).Error()
		},
	}
}

func holdLock() {
	if holders.Add(1) > 1 {
		overlaps.Add(1)
	}
	time.Sleep(pause / 4)
	holders.Add(-1)
	locks.Add(1)
}

func printCounts() {
	jobs, waiting := 0, 0
	acknowledged.Range(func(job, _ any) bool {
		jobs++
		if _, isTaken := taken.Load(job); !isTaken {
			waiting++
		}
		return true
	})
	fmt.Printf("locks=%d overlaps=%d jobs=%d waiting=%d errors=%d\n",
		locks.Load(), overlaps.Load(), jobs, waiting, errors.Load())
}

func main() {
	open := map[string]func([]string) library{"go-redis": goRedis, "rueidis": rueidisLibrary}[os.Args[1]]
	chosen := open(os.Args[2:])
	for contender := range contenders {
		go repeat(func() error { return chosen.locked(contender, holdLock) })
	}
	number := 0
	go repeat(func() error {
		if !isProducing.Load() {
			return nil
		}
		number++
		job := strconv.Itoa(number)
		err := chosen.push(job)
		if err == nil {
			acknowledged.Store(job, true)
		}
		return err
	})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		isProducing.Store(lines.Text() == "produce")
		printCounts()
	}
}
