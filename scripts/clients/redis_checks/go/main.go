// Command go-redis uses a Sentinel client before and after a failover: go-redis URL TOKEN SENTINEL_PORT...
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	ctx, token := context.Background(), os.Args[2]
	options := redis.FailoverOptions{MasterName: "main", Password: token, SentinelPassword: token, DB: 2}
	for _, port := range os.Args[3:] {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	client := redis.NewFailoverClient(&options)
	_, err := client.TxPipelined(ctx, func(pipeline redis.Pipeliner) error {
		pipeline.HSet(ctx, "user", "name", "alice")
		pipeline.ZAdd(ctx, "scores", redis.Z{Score: 1.5, Member: "alice"})
		return redis.NewScript("return redis.call('incrby', KEYS[1], 4 / 2)").Eval(ctx, pipeline, []string{"n"}).Err()
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("ready")
	_, _ = fmt.Scanln()
	for client.Set(ctx, "after", 1, time.Minute).Err() != nil {
		time.Sleep(50 * time.Millisecond)
	}
	got := fmt.Sprint(client.HGetAll(ctx, "user").Val(), client.ZRangeWithScores(ctx, "scores", 0, -1).Val(), client.Incr(ctx, "n").Val())
	if want := "map[name:alice] [{1.5 alice}] 3"; got != want {
		log.Fatalf("got %s, want %s", got, want)
	}
	fmt.Println("done")
}
