// kafka-go's Writer and Reader, with their defaults.
//
//	kafka-go write BOOTSTRAP TOPIC CODEC        writes each line of the input as a record
//	kafka-go read BOOTSTRAP TOPIC START BYTES   prints partition 0 up to its end
//
// START is an offset, or the name of a group that commits what it reads. BYTES limits each fetch.
// A record is printed as its offset and its value. The Reader also delivers markers, which are
// printed as "marker".
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/segmentio/kafka-go"
)

// A Reader that repeats records is stopped after this many.
const deliveriesMax = 2000

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Second)
	defer cancel()
	if os.Args[1] == "write" {
		write(ctx, os.Args[2], os.Args[3], os.Args[4])
		return
	}
	bytesMax, err := strconv.Atoi(os.Args[5])
	check(err)
	read(ctx, os.Args[2], os.Args[3], os.Args[4], bytesMax)
}

func write(ctx context.Context, bootstrap, topic, codec string) {
	writer := kafka.Writer{
		Addr: kafka.TCP(bootstrap), Topic: topic, RequiredAcks: kafka.RequireAll,
		BatchTimeout: 10 * time.Millisecond,
	}
	check(writer.Compression.UnmarshalText([]byte(codec)))
	var messages []kafka.Message
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		messages = append(messages, kafka.Message{Value: []byte(lines.Text())})
	}
	check(writer.WriteMessages(ctx, messages...))
	check(writer.Close())
}

func read(ctx context.Context, bootstrap, topic, start string, bytesMax int) {
	config := kafka.ReaderConfig{
		Brokers: []string{bootstrap}, Topic: topic, MinBytes: 1, MaxBytes: bytesMax,
		MaxWait: 500 * time.Millisecond,
	}
	offset, err := strconv.ParseInt(start, 10, 64)
	if err != nil {
		config.GroupID = start
	}
	reader := kafka.NewReader(config)
	if config.GroupID == "" {
		check(reader.SetOffset(offset))
	}
	for range deliveriesMax {
		message, err := reader.ReadMessage(ctx)
		check(err)
		value := string(message.Value)
		if len(message.Key) == 4 && message.Key[0] == 0 {
			value = "marker"
		}
		fmt.Println(message.Offset, value)
		if message.Offset+1 == message.HighWaterMark {
			check(reader.Close())
			return
		}
	}
	log.Fatal("the reader does not reach the end")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
