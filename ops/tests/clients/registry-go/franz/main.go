// The driver of franz-go's package sr. The package frames records and leaves their encoding to its caller.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"github.com/hamba/avro/v2"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/proto"

	. "strandline.compat/registry/driver"
)

var (
	ctx     = context.Background()
	client  = Must(sr.NewClient(sr.URLs(strings.Split(URLs(), ",")...)))
	framing sr.ConfluentHeader
)

func info(schema Schema) sr.Schema {
	info := sr.Schema{Schema: schema.Text}
	Check(info.Type.UnmarshalText([]byte(schema.Type)))
	for _, each := range schema.References {
		info.References = append(info.References, sr.SchemaReference(each))
	}
	return info
}

// parseAvro parses a schema that the registry has returned, after its references.
func parseAvro(schema sr.Schema, known *avro.SchemaCache) avro.Schema {
	for _, each := range schema.References {
		parseAvro(Must(client.SchemaByVersion(ctx, each.Subject, each.Version)).Schema, known)
	}
	return Must(avro.ParseWithCache(schema.Schema, "", known))
}

func register(r Request) Answer {
	params := ctx
	if r.Normalize {
		params = sr.WithParams(ctx, sr.Normalize)
	}
	return Answer{"id": Must(client.RegisterSchema(params, r.Subject, info(r.Schema), -1, -1))}
}

func write(r Request) Answer {
	created := Must(client.CreateSchema(ctx, r.Topic+"-value", info(r.Schema)))
	var body []byte
	var path []int
	switch created.Type {
	case sr.TypeAvro:
		body = Must(avro.Marshal(parseAvro(created.Schema, &avro.SchemaCache{}), r.Message()))
	case sr.TypeJSON:
		body = Must(json.Marshal(r.Message()))
	default:
		body, path = Must(proto.Marshal(r.Message().(proto.Message))), []int{0}
	}
	if r.WantsHeader() {
		return Answer{"payload": body, "header": Must(framing.AppendEncodeGUID(nil, created.GUID, path))}
	}
	return Answer{"payload": append(Must(framing.AppendEncode(nil, created.ID, path)), body...)}
}

func read(r Request) Answer {
	id, guid, body, err := framing.DecodeIDOrGUID(append(r.HeaderBytes(), r.Payload...))
	Check(err)
	var schema sr.Schema
	if guid != "" {
		schema = Must(client.SchemaByGUID(ctx, guid)).Schema
	} else {
		schema = Must(client.SchemaByID(ctx, id))
	}
	Expect("the type", schema.Type, r.Schema.Type)
	message := r.Message()
	switch schema.Type {
	case sr.TypeAvro:
		Check(avro.Unmarshal(parseAvro(schema, &avro.SchemaCache{}), body, message))
	case sr.TypeJSON:
		Check(json.Unmarshal(body, message))
	default:
		path, body, err := framing.DecodeIndex(body, 1)
		Check(err)
		Expect("the path", path, []int{0})
		Check(proto.Unmarshal(body, message.(proto.Message)))
	}
	return Value(message)
}

func code(_ any, err error) int {
	var response *sr.ResponseError
	if !errors.As(err, &response) {
		Check(err)
		return 0
	}
	return response.ErrorCode
}

func administer(r Request) Answer {
	subject, first, second, broken := r.Subject, info(r.Schemas[0]), info(r.Schemas[1]), info(r.Schemas[2])
	Expect("SupportedTypes", len(Must(client.SupportedTypes(ctx))), 3)
	Expect("LookupSchema", code(client.LookupSchema(ctx, subject, first)), 40401)
	one := Must(client.CreateSchema(ctx, subject, first))
	Expect("LookupSchema", Must(client.LookupSchema(ctx, subject, first)).ID, one.ID)
	Expect("SchemaTextByID", Must(client.SchemaTextByID(ctx, one.ID)), first.Schema)
	Expect("SchemaTextByVersion", Must(client.SchemaTextByVersion(ctx, subject, -1)), first.Schema)
	Expect("SchemaIDsByGUID", Must(client.SchemaIDsByGUID(ctx, one.GUID)), []sr.ContextID{{Context: ".", ID: one.ID}})
	Expect("SubjectsByID", Must(client.SubjectsByID(ctx, one.ID)), []string{subject})
	Expect("SchemaVersionsByID", Must(client.SchemaVersionsByID(ctx, one.ID)), []sr.SubjectVersion{{Subject: subject, Version: 1}})
	Expect("SchemaUsagesByID", len(Must(client.SchemaUsagesByID(ctx, one.ID))), 1)
	Expect("CheckCompatibility", Must(client.CheckCompatibility(ctx, subject, -1, second)).Is, true)
	verdict := Must(client.CheckCompatibility(sr.WithParams(ctx, sr.Verbose), subject, -2, broken))
	Expect("CheckCompatibility", !verdict.Is && len(verdict.Messages) > 0, true)

	Must(client.CreateSchema(ctx, subject, second))
	prefix := sr.WithParams(ctx, sr.SubjectPrefix(subject))
	Expect("Subjects", Must(client.Subjects(prefix)), []string{subject})
	Expect("AllSchemas", len(Must(client.AllSchemas(prefix))), 2)
	Expect("AllSchemas, latest", len(Must(client.AllSchemas(sr.WithParams(prefix, sr.LatestOnly)))), 1)
	Expect("Schemas", len(Must(client.Schemas(ctx, subject))), 2)
	Expect("SubjectVersions", Must(client.SubjectVersions(sr.WithParams(ctx, sr.Offset(1), sr.Limit(1)), subject)), []int{2})

	user := "user-of-" + subject
	Must(client.CreateSchema(ctx, user, sr.Schema{Schema: `["null","post.Item"]`, References: []sr.SchemaReference{{Name: "post.Item", Subject: subject, Version: 1}}}))
	Expect("SchemaReferences", Must(client.SchemaReferences(ctx, subject, 1))[0].Subject, user)
	Expect("DeleteSubject in use", code(client.DeleteSubject(ctx, subject, sr.SoftDelete)), 42206)
	Must(client.DeleteSubject(ctx, user, sr.SoftDelete))
	Must(client.DeleteSubject(ctx, user, sr.HardDelete))

	Check(client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatFull}, subject)[0].Err)
	Expect("Compatibility", client.Compatibility(ctx, subject)[0].Level, sr.CompatFull)
	Check(client.ResetCompatibility(ctx, subject)[0].Err)
	Expect("the default", client.Compatibility(sr.WithParams(ctx, sr.DefaultToGlobal), subject)[0].Level, sr.CompatBackward)
	Check(client.DeleteSchema(ctx, subject, 2, sr.SoftDelete))
	Check(client.DeleteSchema(ctx, subject, 2, sr.HardDelete))

	imported := ":.franz:" + subject
	Check(client.SetMode(ctx, sr.ModeImport, imported)[0].Err)
	Expect("Mode", client.Mode(ctx, imported)[0].Mode, sr.ModeImport)
	kept := Must(client.CreateSchemaWithIDAndVersion(sr.WithParams(ctx, sr.Subject(imported)), imported, first, 4711, 5))
	Expect("CreateSchemaWithIDAndVersion", []int{kept.ID, kept.Version}, []int{4711, 5})
	Expect("Contexts", slices.Contains(Must(client.Contexts(ctx)), ".franz"), true)
	Expect("DeleteContext in use", code(nil, client.DeleteContext(ctx, ".franz")), 42211)
	Check(client.ResetMode(ctx, imported)[0].Err)
	Must(client.DeleteSubject(ctx, imported, sr.SoftDelete))
	Must(client.DeleteSubject(ctx, imported, sr.HardDelete))
	Check(client.DeleteContext(ctx, ".franz"))
	return Answer{"done": true}
}

func main() {
	Serve("github.com/twmb/franz-go/pkg/sr",
		map[string]func(Request) Answer{"register": register, "write": write, "read": read, "administer": administer})
}
