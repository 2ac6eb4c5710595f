// Usage: node serializers.js REGISTRY_URL
const assert = require('node:assert/strict');
const sr = require('@confluentinc/schemaregistry');
const { create } = require('@bufbuild/protobuf');
const { ApiSchema } = require('@bufbuild/protobuf/wkt');

const client = () => new sr.SchemaRegistryClient({ baseURLs: [process.argv[2]] });

async function roundTrips(topic, Serializer, Deserializer, value, prepare = () => {}) {
  for (const config of [{ autoRegisterSchemas: true }, { useLatestVersion: true }, {}]) {
    const own = client();
    const serializer = new Serializer(own, sr.SerdeType.VALUE, config);
    prepare(serializer);
    const written = await serializer.serialize(topic, value);
    for (const reading of [client(), own]) {
      const deserializer = new Deserializer(reading, sr.SerdeType.VALUE, {});
      const read = await deserializer.deserialize(topic, written);
      assert.deepEqual({ ...read }, { ...value });
    }
  }
  assert.deepEqual(await client().getAllVersions(`${topic}-value`), [1]);
}

async function main() {
  const order = { buyer: 'Zoë', amount: 3 };
  await roundTrips('avro', sr.AvroSerializer, sr.AvroDeserializer, order);
  await roundTrips('json', sr.JsonSerializer, sr.JsonDeserializer, order);
  const api = create(ApiSchema, { name: 'shop', methods: [{ name: 'buy' }] });
  await roundTrips('protobuf', sr.ProtobufSerializer, sr.ProtobufDeserializer, api,
    (serializer) => serializer.registry.add(ApiSchema));

  const other = { schema: '"int"', schemaType: 'AVRO' };
  await assert.rejects(client().register('avro-value', other), { status: 409 });
  await client().updateCompatibility('avro-value', sr.Compatibility.NONE);
  await client().register('avro-value', other);
}

main();
