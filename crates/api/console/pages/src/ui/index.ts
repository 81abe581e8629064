// The components and formats that all views share. Their styles are in ui.css and tokens.css.

export * from "./command";
export * from "./controls";
export * from "./dialog";
export * from "./format";
export * from "./loaded";
export * from "./table";
