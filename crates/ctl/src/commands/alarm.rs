//! `callboard alarm`: manages the alarms that members raise to reject writes or report corruption.

use std::fmt::Write as _;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::exactly,
    output::{Report, Table, Text, TextColor, responses::header_fields, to_json},
    rpc::api::etcdserverpb::{
        AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Member, MemberListRequest,
        alarm_request::AlarmAction,
    },
};
use prost::Message as _;

/// List and clear alarms
#[derive(clap::Args, Debug)]
pub struct AlarmArgs {
    #[command(subcommand)]
    command: AlarmCommand,
}

#[derive(clap::Subcommand, Debug)]
enum AlarmCommand {
    /// List all alarms
    #[command(after_help = "Examples:\n  callboard alarm list")]
    List {
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Clear all alarms. Fix their cause first
    #[command(after_help = "Examples:
  callboard compaction 1000 --physical
  callboard defrag --cluster    # only etcd needs this
  callboard alarm disarm")]
    Disarm {
        #[arg(hide = true)]
        args: Vec<String>,
    },
}

pub async fn run(context: &Context, args: AlarmArgs) -> Result<(), CommandError> {
    let (response, is_list) = match args.command {
        AlarmCommand::List { args } => {
            let [] = exactly(args, "alarm list command accepts no arguments")?;
            (context.call(AlarmRequest::default()).await?, true)
        }
        AlarmCommand::Disarm { args } => {
            let [] = exactly(args, "alarm disarm command accepts no arguments")?;
            (disarm(context).await?, false)
        }
    };
    let mut members = Vec::new();
    if context.output.is_human_readable && !response.alarms.is_empty() {
        members = context.call(MemberListRequest { linearizable: false }).await?.members;
    }
    context.print(&Alarms { response, is_list, members })
}

/// Clears all alarms one at a time and returns them.
async fn disarm(context: &Context) -> Result<AlarmResponse, CommandError> {
    let mut alarms = Vec::new();
    for AlarmMember { member_id, alarm } in context.call(AlarmRequest::default()).await?.alarms {
        let action = AlarmAction::Deactivate.into();
        alarms.extend(context.call(AlarmRequest { action, member_id, alarm }).await?.alarms);
    }
    Ok(AlarmResponse { header: None, alarms })
}

/// The alarms that are active, or that were cleared.
struct Alarms {
    response: AlarmResponse,
    is_list: bool,
    /// The members, used to show their names.
    members: Vec<Member>,
}

impl Report for Alarms {
    fn simple(&self, text: &mut Text) {
        for alarm in &self.response.alarms {
            _ = write!(text, "memberID:{} ", alarm.member_id);
            _ = writeln!(text, "alarm:{} ", alarm.alarm().as_str_name());
        }
    }

    fn terminal(&self, text: &mut Text) {
        if self.response.alarms.is_empty() {
            text.colored(TextColor::Green, "no alarms");
            _ = writeln!(text);
            return;
        }
        let rows = self.response.alarms.iter().map(|alarm| {
            let member = self.members.iter().find(|member| member.id == alarm.member_id);
            let next_step = match alarm.alarm() {
                _ if !self.is_list => "cleared",
                AlarmType::Nospace => "delete keys, then run `callboard doctor` for the next steps",
                AlarmType::Corrupt => "replace the member: `callboard member replace`",
                AlarmType::None => "",
            };
            vec![
                member.map_or_default(|member| member.name.clone()),
                format!("{:x}", alarm.member_id),
                alarm.alarm().as_str_name().to_owned(),
                next_step.to_owned(),
            ]
        });
        let headings = ["Member", "ID", "Alarm", "Next step"].map(str::to_owned).into();
        text.table(&Table { headings, rows: rows.collect() }, |heading, _| {
            (heading == "Alarm" && self.is_list).then_some(TextColor::Red)
        });
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, self.response.header.as_ref());
        for alarm in &self.response.alarms {
            text.field("MemberID", alarm.member_id);
            text.field("AlarmType", alarm.alarm().as_str_name());
            _ = writeln!(text);
        }
        Some(())
    }

    fn json(&self) -> Option<String> {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}
