import type { ComponentChildren } from "preact";
import { Empty } from "./controls";

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  /** Numbers and buttons are aligned to the right. */
  right?: boolean;
}

export function Table<T>(props: {
  /** The name for screen readers. */
  label: string;
  columns: readonly Column<T>[];
  rows: readonly T[];
  rowKey: (row: T) => string;
  selected?: (row: T) => boolean;
  empty?: ComponentChildren;
  /** Whether the cells of a row wrap in a narrow window, each below its title. */
  stacks?: boolean;
}) {
  if (props.rows.length === 0) return <Empty>{props.empty ?? "None."}</Empty>;
  const align = (column: Column<T>) => (column.right ? "right" : undefined);
  return (
    <div class={props.stacks ? "table stacks" : "table"}>
      <table aria-label={props.label}>
        <thead>
          <tr>
            {props.columns.map((column) => (
              <th key={column.title} scope="col" class={align(column)}>
                {column.title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {props.rows.map((row) => (
            <tr key={props.rowKey(row)} class={props.selected?.(row) ? "selected" : undefined}>
              {props.columns.map((column) => (
                <td key={column.title} class={align(column)} data-title={column.title}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
