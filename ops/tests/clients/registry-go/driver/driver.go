// Package driver is the loop of requests that both drivers share. ops/tests/README.md has the protocol.
package driver

import (
	"encoding/json"
	"fmt"
	"os"
	"runtime/debug"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

// Reference names a version of a subject.
type Reference struct {
	Name, Subject string
	Version       int
}

// Schema is a schema with its references.
type Schema struct {
	Type, Text  string
	References  []Reference
	Descriptors []byte
}

// Request holds the members of all requests. Header is a boolean for `write` and bytes for `read`.
type Request struct {
	Do, Subject, Topic string
	Schema             Schema
	Schemas            []Schema
	Normalize          bool
	Value, Header      json.RawMessage
	Payload            []byte
}

// Answer is the result of a request.
type Answer map[string]any

// Parcel is the record of all Avro and JSON schemas.
type Parcel struct {
	ID    int            `avro:"id" json:"id"`
	Label string         `avro:"label" json:"label"`
	Tags  []string       `avro:"tags" json:"tags"`
	Sizes map[string]int `avro:"sizes" json:"sizes"`
	To    struct {
		City string `avro:"city" json:"city"`
	} `avro:"to" json:"to"`
	Note string `avro:"note" json:"note,omitempty"`
}

// URLs returns the addresses of the registry, separated by commas.
func URLs() string { return os.Args[len(os.Args)-1] }

// WantsHeader says whether `write` is to put the guid into a header.
func (r Request) WantsHeader() bool { return string(r.Header) == "true" }

// HeaderBytes returns the header of the record to `read`, or nil.
func (r Request) HeaderBytes() (header []byte) {
	Check(json.Unmarshal(r.Header, &header))
	return header
}

// Message returns the value of the request as a *Parcel or a Protobuf message, which is empty if there is no value.
func (r Request) Message() any {
	value := r.Value
	if value == nil {
		value = []byte("{}")
	}
	if r.Schema.Type != "PROTOBUF" {
		var parcel Parcel
		Check(json.Unmarshal(value, &parcel))
		return &parcel
	}
	var files descriptorpb.FileDescriptorSet
	Check(proto.Unmarshal(r.Schema.Descriptors, &files))
	parcel := Must(Must(protodesc.NewFiles(&files)).FindDescriptorByName("post.Parcel"))
	message := dynamicpb.NewMessage(parcel.(protoreflect.MessageDescriptor))
	Check(protojson.Unmarshal(value, message))
	return message
}

// Value returns the answer to `read`.
func Value(message any) Answer {
	if message, ok := message.(proto.Message); ok {
		return Answer{"value": json.RawMessage(Must(protojson.Marshal(message)))}
	}
	return Answer{"value": message}
}

// Check ends the request if there is an error.
func Check(err error) {
	if err != nil {
		panic(err)
	}
}

// Must returns the value, or ends the request.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Expect ends the request unless both values print alike.
func Expect(call string, found, expected any) {
	if fmt.Sprint(found) != fmt.Sprint(expected) {
		panic(fmt.Sprintf("%s: %v, expected %v", call, found, expected))
	}
}

// Serve answers requests until the input ends. It reports the version of `module`.
func Serve(module string, actions map[string]func(Request) Answer) {
	actions["version"] = func(Request) Answer {
		info, _ := debug.ReadBuildInfo()
		for _, dependency := range info.Deps {
			if dependency.Path == module {
				return Answer{"version": dependency.Version[1:]}
			}
		}
		panic("no module " + module)
	}
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for input.More() {
		var request Request
		Check(input.Decode(&request))
		Check(output.Encode(run(actions[request.Do], request)))
	}
}

func run(action func(Request) Answer, request Request) (answer Answer) {
	defer func() {
		if failure := recover(); failure != nil {
			debug.PrintStack()
			answer = Answer{"error": fmt.Sprint(failure)}
		}
	}()
	return action(request)
}
