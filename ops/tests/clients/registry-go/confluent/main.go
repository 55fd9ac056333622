// The driver of confluent-kafka-go's registry client and serializers. Each call gets a new client, so that no cache
// hides an answer.
package main

import (
	"slices"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
	sr "github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avrov2"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/jsonschema"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/protobuf"

	. "strandline.compat/registry/driver"
)

const header = "__value_schema_id"

func connect() sr.Client {
	config := sr.NewConfig(URLs())
	config.RetriesWaitMs = 100
	return Must(sr.NewClient(config))
}

func info(schema Schema) sr.SchemaInfo {
	info := sr.SchemaInfo{Schema: schema.Text, SchemaType: schema.Type}
	for _, each := range schema.References {
		info.References = append(info.References, sr.Reference(each))
	}
	return info
}

func register(r Request) Answer {
	return Answer{"id": Must(connect().Register(r.Subject, info(r.Schema), r.Normalize))}
}

func write(r Request) Answer {
	client := connect()
	var serializer serde.Serializer
	var base *serde.BaseSerializer
	switch r.Schema.Type {
	case "AVRO":
		s := Must(avrov2.NewSerializer(client, serde.ValueSerde, avrov2.NewSerializerConfig()))
		serializer, base = s, &s.BaseSerializer
	case "JSON":
		config := jsonschema.NewSerializerConfig()
		config.EnableValidation = true
		s := Must(jsonschema.NewSerializer(client, serde.ValueSerde, config))
		serializer, base = s, &s.BaseSerializer
	default:
		s := Must(protobuf.NewSerializer(client, serde.ValueSerde, protobuf.NewSerializerConfig()))
		serializer, base = s, &s.BaseSerializer
	}
	if r.Schema.Type != "PROTOBUF" {
		// These serializers would derive a schema from the Go type.
		Must(client.Register(r.Topic+"-value", info(r.Schema), false))
		base.Conf.AutoRegisterSchemas, base.Conf.UseLatestVersion = false, true
	}
	if r.WantsHeader() {
		base.SchemaIDSerializer = serde.HeaderSchemaIDSerializer
	}
	headers, payload, err := serializer.SerializeWithHeaders(r.Topic, r.Message())
	Check(err)
	answer := Answer{"payload": payload}
	if len(headers) > 0 {
		Expect("the header", headers[0].Key, header)
		answer["header"] = headers[0].Value
	}
	return answer
}

func read(r Request) Answer {
	var deserializer serde.Deserializer
	switch r.Schema.Type {
	case "AVRO":
		deserializer = Must(avrov2.NewDeserializer(connect(), serde.ValueSerde, avrov2.NewDeserializerConfig()))
	case "JSON":
		config := jsonschema.NewDeserializerConfig()
		config.EnableValidation = true
		deserializer = Must(jsonschema.NewDeserializer(connect(), serde.ValueSerde, config))
	default:
		deserializer = Must(protobuf.NewDeserializer(connect(), serde.ValueSerde, protobuf.NewDeserializerConfig()))
	}
	var headers []kafka.Header
	if value := r.HeaderBytes(); value != nil {
		headers = append(headers, kafka.Header{Key: header, Value: value})
	}
	message := r.Message()
	Check(deserializer.DeserializeWithHeadersInto(r.Topic, headers, r.Payload, message))
	return Value(message)
}

func administer(r Request) Answer {
	subject, first, second, broken := r.Subject, info(r.Schemas[0]), info(r.Schemas[1]), info(r.Schemas[2])
	one := Must(connect().RegisterFullResponse(subject, first, false))
	Expect("GetID", Must(connect().GetID(subject, first, false)), one.ID)
	Expect("GetVersion", Must(connect().GetVersion(subject, first, false)), 1)
	Expect("GetBySubjectAndID", Must(connect().GetBySubjectAndID(subject, one.ID)).Schema, first.Schema)
	Expect("GetByGUID", Must(connect().GetByGUID(Must(connect().GetSchemaMetadata(subject, 1)).GUID)).Schema, first.Schema)
	Expect("TestSubjectCompatibility", Must(connect().TestSubjectCompatibility(subject, second)), true)
	Expect("TestCompatibility", Must(connect().TestCompatibility(subject, 1, broken)), false)

	owner := map[string]string{"owner": "post"}
	second.Metadata = &sr.Metadata{Properties: owner}
	second.RuleSet = &sr.RuleSet{DomainRules: []sr.Rule{{Name: "positive", Kind: "CONDITION", Mode: "WRITE", Type: "CEL", Expr: "message.id > 0"}}}
	two := Must(connect().Register(subject, second, false))
	Expect("GetLatestWithMetadata", Must(connect().GetLatestWithMetadata(subject, owner, false)).ID, two)
	Expect("the rules", Must(connect().GetLatestSchemaMetadata(subject)).RuleSet.DomainRules, second.RuleSet.DomainRules)
	Expect("GetAllVersions", Must(connect().GetAllVersions(subject)), []int{1, 2})
	Expect("GetSubjectsAndVersionsByID", Must(connect().GetSubjectsAndVersionsByID(two)), []sr.SubjectAndVersion{{Subject: subject, Version: 2}})
	Expect("GetAllSubjects", slices.Contains(Must(connect().GetAllSubjects()), subject), true)
	Expect("GetAllContexts", slices.Contains(Must(connect().GetAllContexts()), "."), true)

	Must(connect().UpdateCompatibility(subject, sr.Full))
	Expect("GetCompatibility", Must(connect().GetCompatibility(subject)) == sr.Full, true)
	Expect("GetDefaultCompatibility", Must(connect().GetDefaultCompatibility()) == sr.Backward, true)
	Must(connect().UpdateConfig(subject, sr.ServerConfig{CompatibilityGroup: "major"}))
	Expect("GetConfig", Must(connect().GetConfig(subject, false)).CompatibilityGroup, "major")

	Expect("DeleteSubjectVersion", Must(connect().DeleteSubjectVersion(subject, 2, false)), 2)
	Expect("GetSchemaMetadataIncludeDeleted", Must(connect().GetSchemaMetadataIncludeDeleted(subject, 2, true)).ID, two)
	Expect("DeleteSubject", Must(connect().DeleteSubject(subject, false)), []int{1})
	Expect("DeleteSubject for good", Must(connect().DeleteSubject(subject, true)), []int{1, 2})
	return Answer{"done": true}
}

func main() {
	Serve("github.com/confluentinc/confluent-kafka-go/v2",
		map[string]func(Request) Answer{"register": register, "write": write, "read": read, "administer": administer})
}
