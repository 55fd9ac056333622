//! `strandline schema`.

pub mod check;
mod delete;
mod describe;
pub mod file;
mod scope;
pub mod transfer;

use super::connect;
use crate::cli::Global;
use crate::exit::Failure;
use crate::output::Output;
use file::SchemaArgs;
use serde_json::json;
use strandline_client::schemas::{RegisterOptions, Registration, code};
use strandline_client::shell;

/// Register, show, check and delete schemas
///
/// A subject is a series of versions of a schema, by convention TOPIC-value or TOPIC-key. Subjects of another
/// context than the default one are written :.CONTEXT:SUBJECT.
#[derive(Debug, clap::Subcommand)]
pub enum SchemaCommand {
    Register(RegisterArgs),
    List(describe::ListArgs),
    Describe(describe::DescribeArgs),
    Check(check::CheckArgs),
    Delete(delete::DeleteArgs),
    Config(scope::ConfigArgs),
    Mode(scope::ModeArgs),
    Import(transfer::ImportArgs),
    Export(transfer::ExportArgs),
}

/// Add a schema as the next version of a subject
///
/// A schema that the subject has already keeps its version and id, so the command can be repeated.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline schema register orders-value order.avsc
    strandline schema register orders-value order.proto --reference money.proto=money@2
    strandline schema register orders-value - --type json < order.schema
    strandline schema register orders-value order.avsc --json | jq .id

Exits with 2 if the schema is invalid, and with 6 if it is not compatible with earlier versions.")]
pub struct RegisterArgs {
    /// Name of the subject, such as orders-value
    subject: String,
    #[command(flatten)]
    schema: SchemaArgs,
}

pub async fn run(command: SchemaCommand, global: &Global, out: Output) -> Result<(), Failure> {
    match command {
        SchemaCommand::Register(args) => register(&args, global, out).await,
        SchemaCommand::List(args) => describe::list(&args, global, out).await,
        SchemaCommand::Describe(args) => describe::run(&args, global, out).await,
        SchemaCommand::Check(args) => check::run(&args, global, out).await,
        SchemaCommand::Delete(args) => delete::run(&args, global, out).await,
        SchemaCommand::Config(args) => scope::config(&args, global, out).await,
        SchemaCommand::Mode(args) => scope::mode(&args, global, out).await,
        SchemaCommand::Import(args) => transfer::import(&args, global, out).await,
        SchemaCommand::Export(args) => transfer::export(&args, global, out).await,
    }
}

async fn register(args: &RegisterArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let content = args.schema.content().await?;
    let mut options = RegisterOptions::default();
    options.normalize = args.schema.normalize();
    let schemas = connect(global).await?.schemas();
    let Registration { schema, created, .. } =
        match schemas.register_with(&args.subject, &content, &options).await {
            Ok(registration) => registration,
            Err(error) if error.registry_code() == Some(code::INCOMPATIBLE) => {
                return Err(Failure::from(error).hint(format_args!(
                "change the schema, or the level with `strandline schema config {} --compatibility LEVEL`",
                shell::option("--subject", &args.subject)
            )));
            }
            Err(error) => return Err(error.into()),
        };
    let subject = &schema.subject;
    let version = schema.version;
    let id = schema.id;
    let document = json!({
        "subject": subject, "version": version, "id": id, "guid": schema.guid.to_string(),
        "type": schema.content.kind.as_str(), "created": created,
    });
    out.show(&document, || match created {
        true => format!("registered version {version} of {subject} with id {id}"),
        false => format!("{subject} has this schema already, as version {version} with id {id}"),
    })
}

/// Returns the context of a subject as `:.name:`, or an empty text for the default context.
fn context_of(subject: &str) -> &str {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    end.map_or("", |end| &subject[..end + 3])
}
