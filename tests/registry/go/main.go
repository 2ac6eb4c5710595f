// Usage: serializers REGISTRY_URL
package main

import (
	"log"
	"os"

	sr "github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avrov2"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/jsonschema"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/protobuf"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/test"
	"google.golang.org/protobuf/proto"
)

type Order struct {
	Buyer  string
	Amount int64
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func expect(holds bool) {
	if !holds {
		log.Panic("not as expected")
	}
}

func client() sr.Client {
	return must(sr.NewClient(sr.NewConfig(os.Args[1])))
}

func pass(topic string, value, into any, writer serde.Serializer, reader serde.Deserializer) {
	must(0, reader.DeserializeInto(topic, must(writer.Serialize(topic, value)), into))
}

func roundTrips(config serde.SerializerConfig) {
	const kind = serde.ValueSerde
	order, fromAvro, fromJSON := Order{"Zoë", 3}, Order{}, Order{}
	avroConfig, jsonConfig := avrov2.NewSerializerConfig(), jsonschema.NewSerializerConfig()
	protoConfig := protobuf.NewSerializerConfig()
	avroConfig.SerializerConfig, jsonConfig.SerializerConfig = config, config
	protoConfig.SerializerConfig = config

	pass("avro", &order, &fromAvro, must(avrov2.NewSerializer(client(), kind, avroConfig)),
		must(avrov2.NewDeserializer(client(), kind, avrov2.NewDeserializerConfig())))
	pass("json", &order, &fromJSON, must(jsonschema.NewSerializer(client(), kind, jsonConfig)),
		must(jsonschema.NewDeserializer(client(), kind, jsonschema.NewDeserializerConfig())))
	expect(fromAvro == order && fromJSON == order)

	for topic, message := range map[string]proto.Message{
		"protobuf": &test.DependencyMessage{IsActive: true},
		"nested":   &test.NestedMessage_InnerMessage{Id: "a"},
		"tagged":   &test.Author{Name: "Kafka"},
	} {
		read := message.ProtoReflect().New().Interface()
		pass(topic, message, read, must(protobuf.NewSerializer(client(), kind, protoConfig)),
			must(protobuf.NewDeserializer(client(), kind, protobuf.NewDeserializerConfig())))
		expect(proto.Equal(message, read))
	}
}

func main() {
	config := *serde.NewSerializerConfig()
	roundTrips(config)
	config.AutoRegisterSchemas = false
	roundTrips(config)
	config.UseLatestVersion = true
	roundTrips(config)

	other := sr.SchemaInfo{Schema: `"int"`}
	expect(!must(client().TestCompatibility("avro-value", 1, other)))
	expect(must(client().UpdateCompatibility("avro-value", sr.None)) == sr.None)
	expect(must(client().GetCompatibility("avro-value")) == sr.None)
	must(client().Register("avro-value", other, true))
	expect(must(client().DeleteSubjectVersion("avro-value", 2, false)) == 2)
}
